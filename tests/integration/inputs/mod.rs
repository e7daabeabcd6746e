//! Files and objects as users bring them. What the user's own tool accepts is accepted, and a bad object affects only itself.

mod certificates;
mod commands;
mod manifests;
mod objects;
