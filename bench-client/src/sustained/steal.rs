//! Steal time: the CPU time that the host of a virtual machine has given to others, although this
//! machine had work.

use crate::report::float;

/// The clock ticks of all cores of this machine since its start.
#[derive(Debug, Clone, Copy)]
pub(super) struct CpuTicks {
    stolen: u64,
    total: u64,
}

impl CpuTicks {
    /// `None` if the system does not report steal time.
    pub(super) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        // Steal is the eighth field. The later fields repeat time that the first two contain.
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        Some(Self { stolen: *ticks.get(7)?, total: ticks.iter().sum() })
    }
}

/// The steal time from the first sample to the last, as a sum of all cores.
pub(super) fn steal_ms(samples: &[Option<CpuTicks>]) -> Option<f64> {
    let [Some(first), .., Some(last)] = samples else { return None };
    let stolen = last.stolen.checked_sub(first.stolen)?;
    Some(1000.0 * float(stolen) / float(rustix::param::clock_ticks_per_second()))
}

/// The same, as a share of the time of all cores.
pub(super) fn steal_percent(samples: &[Option<CpuTicks>]) -> Option<f64> {
    let [Some(first), .., Some(last)] = samples else { return None };
    let stolen = last.stolen.checked_sub(first.stolen)?;
    (last.total > first.total).then(|| 100.0 * float(stolen) / float(last.total - first.total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_the_growth_of_the_eighth_field() {
        let samples =
            ["cpu  1 2 3 4 5 6 7 8 0 0\ncpu0 1", "cpu  101 2 3 54 5 6 7 58 90 0"].map(CpuTicks::parse);
        assert_eq!(steal_ms(&samples), Some(500.0));
        assert_eq!(steal_percent(&samples), Some(25.0));
    }

    #[test]
    fn a_system_without_the_field_has_no_figure() {
        let samples = ["cpu  1 2 3 4", "cpu  5 6 7 8"].map(CpuTicks::parse);
        assert_eq!(steal_ms(&samples), None);
        assert_eq!(steal_percent(&samples), None);
    }
}
