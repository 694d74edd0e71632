//! Tests that need Chromium. `page/` has their scripts.

mod status_page;
mod troubleshooting;
mod zones;
