//! Tests that need the machine for themselves. The gate runs them one at a time, after all others.

mod cache_leases;
mod cold_reads;
mod full_load;
