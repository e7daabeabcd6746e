//! Files and objects as users supply them. Whatever the user's own tool accepts must be accepted,
//! and an invalid object must affect only itself.

mod certificates;
mod commands;
mod manifests;
mod objects;
