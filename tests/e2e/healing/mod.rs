//! Members that crash, stall, move or hold corrupt data.

mod address_change;
mod corruption;
mod member_faults;
mod renamed_node;
mod slow_members;
