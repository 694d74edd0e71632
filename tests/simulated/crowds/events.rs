//! What happens to a crowd, just after its timers have fallen due.

use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::Input;

use crate::crowd::Crowd;
use crate::figures::{DELAY_MAX_US, Figures, Findings, Start, check};
use crate::forks::Fork;
use crate::world::{TIMER_US, World};

/// The time after which a crowd that has not ended counts as stuck.
const END_MS: u64 = 120_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// The follower to which the crowd is connected ends.
    NodeEnds,
    LeaderEnds,
    LeaderResigns,
    /// The crowd's node starts again, and applies its whole log.
    Restart,
    /// All members send their requests again, while their old connections are still open.
    Resend,
    /// All members end at once, and new ones start.
    Deploy,
    /// All nodes write a snapshot, and the crowd's node starts again from it.
    Snapshot,
}

impl Event {
    pub(crate) const ALL: [Self; 7] = [
        Self::NodeEnds,
        Self::LeaderEnds,
        Self::LeaderResigns,
        Self::Restart,
        Self::Resend,
        Self::Deploy,
        Self::Snapshot,
    ];

    fn happen(self, world: &mut World) {
        let (leader, _) = world.nodes.leader().expect("nothing has failed yet");
        match self {
            Self::NodeEnds => world.kill(world.crowd_node),
            Self::LeaderEnds => world.kill(leader),
            Self::LeaderResigns => world.nodes.post(leader, Input::Resign),
            Self::Restart => {
                world.kill(world.crowd_node);
                world.run_for(1000);
                world.nodes.start(world.crowd_node);
            }
            Self::Resend => world.reconnect_members(false),
            Self::Deploy => world.reconnect_members(true),
            Self::Snapshot => {
                for node in world.nodes.running() {
                    let reply = world.ask(node, "SNAPSHOT").expect("the snapshot is written");
                    assert_eq!(reply.failure(), None);
                }
                Self::Restart.happen(world);
            }
        }
    }

    /// Returns who still waits at the end.
    fn meet(self, world: &mut World, crowd: Crowd) -> Option<String> {
        self.happen(world);
        world.run_for(crowd.duration_s * 1000);
        world.end_pause();
        let has_ended = world.run_until(END_MS, |world| world.is_crowd_gone() && world.nodes.agree());
        (!has_ended).then(|| format!("{:?} are left, such as {:?}", world.left(), world.stuck_client()))
    }

    /// Adds what chance may cost in this event to the figures of a run without a crowd.
    fn allow_for_chance(self, alone: &mut Figures) {
        match self {
            // The time of an election is random, and its first round may fail.
            Self::LeaderEnds => (alone.delay.0, alone.elections) = (1_200_000, 2),
            // The new leader restarts the lease of a bystander, which by chance was almost over.
            Self::LeaderResigns => alone.delay.0 = alone.delay.0.max(TIMER_US),
            // Timers end in order. One of a bystander may by chance follow those of the whole
            // crowd, and each turn until then also writes a slice of the snapshot.
            Self::Snapshot => alone.delay.0 += DELAY_MAX_US / 2,
            _ => {}
        }
    }
}

fn run(events: &[Event], crowd: Crowd, size: usize, bug: Option<Bug>) -> Vec<Figures> {
    let mut world = World::new(crowd, size, 1500 + size as u64 * crowd.gathering_us / 1000, bug);
    assert!(world.until_event_ms() > 100, "the crowd has gathered too slowly");
    // The metrics follow many topics slowly.
    assert!(world.left().iter().any(|left| *left >= size as u64 / 4), "the crowd is {:?}", world.left());
    let start = Start::of(&mut world);
    world.run_for(world.until_event_ms() + 30);
    let forks = Vec::from_iter(events.iter().map(|event| {
        Fork::start(|| {
            let stuck = event.meet(&mut world, crowd);
            vec![start.figures(&mut world, stuck)]
        })
    }));
    forks.into_iter().flat_map(Fork::join).collect()
}

pub(crate) fn check_all(
    events: &[Event],
    name: &str,
    crowd: Crowd,
    size: usize,
    bug: Option<Bug>,
) -> Findings {
    let mut alone = run(events, Crowd { fills_memory: false, ..crowd }, 0, bug);
    events.iter().zip(&mut alone).for_each(|(event, alone)| event.allow_for_chance(alone));
    let [small, large] = [size, 10 * size].map(|size| run(events, crowd, size, bug));
    let findings = |(at, event)| check(&format!("{name}, {event:?}"), [&alone[at], &small[at], &large[at]]);
    events.iter().enumerate().flat_map(findings).collect()
}
