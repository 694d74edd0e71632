//! What a run has cost, and the limits for it.

use serde::{Deserialize, Serialize};

use crate::nodes::Work;
use crate::work::BLOCKS_PER_US;
use crate::world::{Delay, World};

/// The budget of a turn: a tenth of the time after which an election begins.
pub(crate) const TURN_BLOCKS_MAX: u64 = 24_000 * BLOCKS_PER_US;
/// A crowd may add this much to the longest delay of a bystander.
pub(crate) const DELAY_MAX_US: u64 = 100_000;
/// Ten times the crowd may cost this many times the work, because its trees are deeper.
const GROWTH_MAX: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    LinearWork,
    TurnBudget,
    BystanderOnTime,
    NoElection,
    CrowdEnds,
}

pub(crate) type Findings = Vec<(Check, String)>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) work: Work,
    pub(crate) delay: Delay,
    pub(crate) duration_us: u64,
    pub(crate) elections: u64,
    /// Says who still waits at the end.
    pub(crate) stuck: Option<String>,
}

/// The beginning of a measurement.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    time_us: u64,
    term: u64,
}

impl Start {
    pub(crate) fn of(world: &mut World) -> Self {
        world.take_figures();
        Self { time_us: world.nodes.now_us(), term: term(world) }
    }

    pub(crate) fn figures(self, world: &mut World, stuck: Option<String>) -> Figures {
        let (work, delay) = world.take_figures();
        let elections = term(world).abs_diff(self.term);
        Figures { work, delay, duration_us: world.nodes.now_us() - self.time_us, elections, stuck }
    }
}

fn term(world: &World) -> u64 {
    world.nodes.leader().map_or(u64::MAX, |(_, term)| term)
}

impl Figures {
    /// The work beyond that of the heartbeats and bystanders in the same time.
    fn added_work(&self, alone: &Self) -> u64 {
        self.work.total.saturating_sub(alone.work.total * self.duration_us / alone.duration_us)
    }
}

/// Compares runs without a crowd, with a small one and with ten times that.
pub(crate) fn check(name: &str, [alone, small, large]: [&Figures; 3]) -> Findings {
    let (small_work, large_work) = (small.added_work(alone), large.added_work(alone));
    let mut findings = Findings::new();
    let mut require = |holds: bool, check, text: String| {
        findings.extend((!holds).then(|| (check, format!("{name}: {text}"))));
    };
    // Small totals are mostly chance, such as bystanders that make fewer rounds in one run.
    let is_linear = large_work <= GROWTH_MAX * small_work.max(alone.work.total / 4) + 2 * TURN_BLOCKS_MAX;
    require(is_linear, Check::LinearWork, format!("{small_work} blocks, then {large_work}"));
    for Figures { work, delay, elections, stuck, .. } in [small, large] {
        require(work.longest_turn <= TURN_BLOCKS_MAX, Check::TurnBudget, format!("{work:?}"));
        let text = format!("{delay:?}, but {} µs without the crowd", alone.delay.0);
        require(delay.0 <= alone.delay.0 + DELAY_MAX_US, Check::BystanderOnTime, text);
        require(*elections <= alone.elections, Check::NoElection, format!("{elections} elections"));
        require(stuck.is_none(), Check::CrowdEnds, stuck.clone().unwrap_or_default());
    }
    let ms = |blocks| blocks / BLOCKS_PER_US / 1000;
    println!(
        "{name}: work {} and {} ms, longest turn {} and {} ms ({}), delay {} ms, alone {} ms",
        ms(small_work),
        ms(large_work),
        ms(small.work.longest_turn),
        ms(large.work.longest_turn),
        large.work.longest_turn_label,
        large.delay.0 / 1000,
        alone.delay.0 / 1000,
    );
    findings
}
