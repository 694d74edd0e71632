//! Tests that need the machine for themselves. The gate runs them one at a time, after all others.

mod full_load;
mod paused_server;
