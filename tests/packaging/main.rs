//! Tests the Helm chart, the files of the image, and the systemd units.

mod helm_chart;
mod image;
mod systemd_unit;
