//! Runs with a deliberate bug in the engine, to show that the checks find it.
//!
//! For each bug, this file defines its name on the command line and the faults and requests that
//! make it show. A check must then report a violation within a limited number of seeds. The list of
//! bugs is in `engine/src/deliberate_bugs.rs`.

use quorate_engine::deliberate_bugs::Bug;

use super::check::deletions;
use super::expected_checks::{ExpectedCheck, expected_check};
use super::run_plan::Plan;
use super::workload::profile::Profile;

/// Returns the name of a bug on the command line, for example `lost-ack` for `Bug::LostAck`.
#[must_use]
pub fn name(bug: Bug) -> String {
    let mut name = String::new();
    for letter in format!("{bug:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Returns the bug with this name.
///
/// # Errors
/// If no bug has this name. The error lists all names.
pub fn parse(text: &str) -> Result<Bug, String> {
    let bug = Bug::ALL.iter().copied().find(|bug| name(*bug) == text);
    bug.ok_or_else(|| {
        format!("expected one of {}", Bug::ALL.iter().copied().map(name).collect::<Vec<_>>().join(", "))
    })
}

impl Plan {
    /// Changes the plan of a run so that the bug often has an effect, which a check can then find.
    #[allow(clippy::too_many_lines, reason = "it is one list")]
    pub fn provoke(&mut self, bug: Bug) {
        match bug {
            Bug::AppliedAfterRejection => {
                self.limit_in_flight(3);
                self.pipeline = 16;
            }
            Bug::ConflictIgnored => {
                (self.crashes, self.partitions) = (true, true);
                self.fault_interval_us = self.fault_interval_us.min(200_000);
            }
            Bug::RecycledRecord | Bug::CommitSharesBlock | Bug::VoteForgotten => {
                (self.crashes, self.crashes_in_writes) = (true, bug != Bug::VoteForgotten);
                self.fault_interval_us = self.fault_interval_us.min(400_000);
            }
            Bug::DeadlockIgnored
            | Bug::OuterLocksIgnored
            | Bug::OuterTokensIgnored
            | Bug::RepeatedLockGranted
            | Bug::FreeLockRefused
            | Bug::SlotsKeptApart
            | Bug::WaiterOvertaken
            | Bug::SlotOverbooked
            | Bug::GrantTimesForgotten
            | Bug::LostLockUnreported
            | Bug::PassingCommandWaits => self.focus_on_locks(),
            Bug::RetryAppliedTwice => {
                self.only_profile = Some(Profile::Keys);
                (self.disconnects, self.crashes) = (true, true);
                self.fault_interval_us = self.fault_interval_us.min(400_000);
            }
            Bug::SnapshotUnsynced => self.focus_on_data_loss(false),
            Bug::LostReplicaActs => self.focus_on_data_loss(true),
            Bug::MessageFileUnsynced => {
                self.focus_on_data_loss(false);
                self.only_profile = Some(Profile::Queues);
            }
            Bug::DeletedEntriesExpected => self.focus_on_old_log_entries(),
            Bug::PayloadsUnchecked => self.focus_on_mapped_bit_flips(),
            Bug::ConfigurationForgotten => self.focus_on_membership(),
            Bug::MemberSessionEndsEarly => self.provoke_removals(),
            Bug::FenceIgnored => self.focus_on_fencing(),
            Bug::KeyOrderIgnored | Bug::GroupOverlooked | Bug::UniqueOverlaps => self.focus_on_order(true),
            Bug::SilentClientServed | Bug::LeasesNotRestarted => self.focus_on_order(false),
            Bug::TurnsIgnored
            | Bug::ReturnedKeyGoesFirst
            | Bug::PriorityIgnored
            | Bug::KeyLimitExceeded
            | Bug::KeepCountsAsFailure
            | Bug::ExpiryIsNoFailure => self.only_profile = Some(Profile::Turns),
            Bug::LevelRisesEarly => (self.upgrade, self.redrives) = (true, true),
            Bug::RedriveRepliesFirst
            | Bug::GroupDelRepliesFirst
            | Bug::DeletionOvertakesRedrive
            | Bug::PurgedUniqueAwaited
            | Bug::FirstTtlWins => self.focus_on_long_work(false),
            Bug::SessionEndIsFailure => self.focus_on_long_work(true),
            Bug::LostPushesCounted => self.focus_on_lost_messages(),
            Bug::ValuesNotCompared => self.only_profile = Some(Profile::Keys),
            Bug::TicketSurvivesDelete => {
                self.disable_faults();
                (self.clients, self.shards, self.only_profile) = (6, 1, Some(Profile::Fills));
            }
            Bug::PublishOvertakesWrites | Bug::InterruptedMessageRepeated => self.live_messages = true,
            Bug::PartialExec | Bug::ExecUnchecked => self.only_profile = Some(Profile::Workers),
            Bug::CloseOvertakesRequests => self.focus_on_disconnects(1),
            Bug::ExpiredByClock => self.focus_on_expiry(),
            Bug::LockOrderIgnored => self.focus_on_disconnects(4),
            Bug::SnapshotAnsweredEarly => self.snapshot_requests = true,
            Bug::RestoreDropsLeasedMessages | Bug::RestoreRepeatsNumbers | Bug::SalvageSkipsEntry => {
                (self.backup, self.only_profile) = (Some(self.end / 2), Some(Profile::Queues));
            }
            _ if expected_check(bug) == ExpectedCheck::Property(deletions::PROPERTY) => {
                self.focus_on_deletions(bug)
            }
            _ => self.provoke_stale_reads(bug),
        }
    }

    /// Like `provoke`, for the bugs that let a former leader answer reads.
    fn provoke_stale_reads(&mut self, bug: Bug) {
        match bug {
            Bug::StaleReads => {
                (self.partitions, self.pauses) = (true, true);
                self.fault_interval_us = self.fault_interval_us.min(400_000);
            }
            Bug::LeaseTooLong => {
                (self.partitions, self.pauses, self.lossy) = (true, true, true);
                self.fault_interval_us = self.fault_interval_us.min(100_000);
            }
            _ => self.provoke_by_waits(bug),
        }
    }

    /// Like `provoke`, for the bugs that need waiting clients or waiting frames.
    fn provoke_by_waits(&mut self, bug: Bug) {
        match bug {
            Bug::EndedWaitBlocksLock
            | Bug::UnixDeadlineRefused
            | Bug::NameNeverEnds
            | Bug::AckAddsTwoEvents
            | Bug::FullNodeRefusesLocks
            | Bug::LockDeadlinesOverlooked
            | Bug::FullNodeRefusesWorkers => (self.progress, self.clients) = (true, 0),
            Bug::JobsNeverHeld | Bug::ReserveSharedByAllJobs | Bug::NewJobsAlwaysHeld => {
                (self.progress, self.flows, self.clients) = (true, true, 0);
            }
            Bug::WaitsNeverChecked => {
                (self.progress, self.clients, self.nodes, self.shards) = (true, 0, 5, 4);
                (self.partitions, self.link_cuts, self.fault_interval_us) = (false, true, 4000);
                (self.crashes, self.membership, self.spares, self.disk_losses) = (false, false, 0, false);
                (self.pauses, self.lossy, self.node_stops) = (false, false, false);
                (self.slow_disks, self.full_disks, self.mapped_bit_flips) = (false, false, false);
            }
            Bug::SnapshotOvertakesAppends => {
                self.focus_on_old_log_entries();
                (self.slow_links, self.lossy, self.fault_interval_us) = (true, true, 100_000);
                (self.crashes, self.pauses, self.node_stops, self.disk_losses) = (false, false, false, false);
                (self.clients, self.pipeline, self.shards, self.snapshot_requests) = (14, 8, 4, true);
                (self.only_profile, self.full_disks, self.partitions) = (Some(Profile::Queues), true, false);
            }
            Bug::WaitAssumed => (self.only_profile, self.pipeline) = (Some(Profile::Queues), 8),
            _ => self.provoke_by_surroundings(bug),
        }
    }

    /// Like `provoke`, for the bugs that need users, observers, or faults of volumes or clocks.
    fn provoke_by_surroundings(&mut self, bug: Bug) {
        match bug {
            Bug::TermSentUnsynced => {
                self.focus_on_sole_voter();
                (self.clients, self.fault_interval_us) = (2, 100_000);
            }
            Bug::UserChangeUnconfirmed
            | Bug::UsersOutliveSession
            | Bug::OldUsersServed
            | Bug::UserDeleteTakesAll
            | Bug::ForeignSessionResumed
            | Bug::ClosedSessionStays => (self.users, self.clients) = (true, 1),
            Bug::ExpiryWakesNoReader => (self.observers, self.only_profile) = (true, Some(Profile::Expiring)),
            Bug::ReleaseWakesNoReader => (self.observers, self.only_profile) = (true, Some(Profile::Locks)),
            Bug::RateLostWithLeader | Bug::PauseLostWithLeader => {
                (self.programs, self.clients, self.crashes) = (true, 1, true);
            }
            Bug::RemovedJobCommits
            | Bug::StrictNotUndone
            | Bug::StrictRefusesConditions
            | Bug::ForgetIgnored
            | Bug::DuplicateHidden
            | Bug::ReturnedExpiredJobDropped
            | Bug::RetriedJobLost
            | Bug::RetriedJobDoubled
            | Bug::MaxLeasedExceeded
            | Bug::SuspectsShareConnection
            | Bug::DisplacedAttemptUnanswered
            | Bug::CancelMissesRequest => (self.programs, self.clients) = (true, 1),
            Bug::FlushCrossesDatabases | Bug::OtherFieldsLost | Bug::HashCachedAsString => {
                (self.programs, self.clients, self.cache_memory) = (true, 1, 1 << 20);
            }
            Bug::DurableKeysEvicted => {
                (self.programs, self.shards, self.store_max, self.store_evicts) = (true, 1, Some(300), true);
            }
            Bug::ElectionIgnoresDisk => (self.slow_elections, self.clients) = (true, 1),
            Bug::LongProbesRepeated => (self.slow_links, self.crashes) = (true, true),
            Bug::LongLockoutForgotten | Bug::LeaseBeyondPromise => {
                self.focus_on_reads();
                (self.slow_links, self.partitions, self.crashes) =
                    (true, true, bug == Bug::LongLockoutForgotten);
                self.fault_interval_us = 300_000;
            }
            Bug::ZonesIgnored | Bug::ZoneLossNeedsNoMajority | Bug::ReachIgnored => {
                self.disable_faults();
                (self.zones, self.clients) = (true, 1);
                (self.nodes, self.shards) = if bug == Bug::ZonesIgnored { (5, 4) } else { (3, 1) };
            }
            Bug::StopReliesOnHeartbeats => self.clients = 1,
            Bug::NewDirectoryVotes => {
                self.focus_on_missing_volumes();
                (self.clients, self.fault_interval_us) = (2, 100_000);
            }
            Bug::ClockCheckedLate => {
                (self.crashes, self.pauses, self.partitions, self.node_stops) = (false, false, false, false);
                (self.wrong_clock, self.fault_interval_us) = (Some(0), 20_000);
            }
            Bug::LeaseReadsKept => {
                self.focus_on_reads();
                self.focus_on_stopping_clocks();
                (self.partitions, self.crashes, self.fault_interval_us) = (true, false, 100_000);
            }
            _ => self.provoke_by_scenario(bug),
        }
    }

    /// Like `provoke`, for the bugs that a scenario finds.
    #[allow(clippy::too_many_lines, reason = "it is one list")]
    fn provoke_by_scenario(&mut self, bug: Bug) {
        match bug {
            Bug::FutileEviction
            | Bug::EvictionWithheld
            | Bug::DroppedStateTakesEntries
            | Bug::CatchUpReportsMemory
            | Bug::EventsGiveWay
            | Bug::HistoryFillsNode
            | Bug::HistoryRefusesQueuedJobs
            | Bug::StuckJobStopsOthers
            | Bug::FlushTakesResults
            | Bug::PrefixOmitsDeletions
            | Bug::PrefixWakesNoReader
            | Bug::BucketEmptiesEarly
            | Bug::RepeatedCallRefused
            | Bug::RepeatedWriteUnlogged
            | Bug::PassedWriteResent
            | Bug::UnloggedWriteOvertakes
            | Bug::JobKeyEndsWithDeath
            | Bug::JobKeyNeverEnds
            | Bug::BoundKeyCachedForever
            | Bug::SpareKeysKept
            | Bug::SmallLearnerLimits
            | Bug::NeededLearnerLimits
            | Bug::DeletedMessagesKept
            | Bug::FollowerFillsLeader
            | Bug::LearnerForgetsBuffers
            | Bug::PeakRefusesLocks
            | Bug::LocksExhaustReserve
            | Bug::ColdEntryApplied
            | Bug::ColdReadAnswered
            | Bug::MissedLogDropped
            | Bug::MissedLogUnlimited
            | Bug::UpkeepUnpaced
            | Bug::SnapshotsBeginTogether
            | Bug::PaceIgnoresLog
            | Bug::PaceIgnoresRoom
            | Bug::PaceIgnoresWaiters
            | Bug::ReturningNodeNamed
            | Bug::OwnMasterNamed
            | Bug::MessageGapsNotRelayed
            | Bug::CutOffSubscribersStay
            | Bug::AbsentFoundersIgnored
            | Bug::CutOffSentinelServes
            | Bug::MinorityRefusesJobs
            | Bug::UnreachedNodeServed
            | Bug::UnreachedForever
            | Bug::FormerSessionsKept
            | Bug::FullNodeRefusesResults
            | Bug::ResultsExhaustReserve
            | Bug::FoundedBySpread
            | Bug::SpreadNotRenewed
            | Bug::EarlierJobsNotSuspected
            | Bug::IsolatedJoinsOthers
            | Bug::BusyWorkerNeverReserved
            | Bug::OnlyBlamedCrashesCount
            | Bug::ClosedWorkerStays
            | Bug::DeadChildExpires
            | Bug::KeptDeadLetterForgotten
            | Bug::DowntimeIgnored
            | Bug::DowntimeByOwnClock
            | Bug::DowntimeEndsLeases
            | Bug::TtlStartsAfterDowntime
            | Bug::DeadTtlCountsFromPub
            | Bug::LeaderLeaseIgnoresSlew
            | Bug::CacheLeaseIgnoresSlew
            | Bug::ExpiryIgnoresSlew
            | Bug::SlowLinksShortenLease
            | Bug::UnfinishedSpreadStored
            | Bug::StalledLeaderAlwaysResigns
            | Bug::StallsForgotten
            | Bug::FirstSessionRushed
            | Bug::ReportsNotAwaited
            | Bug::LevelAssumed
            | Bug::FloorMarksManifest
            | Bug::OldEntriesRaised
            | Bug::OwnEvictionSettingsUsed => (self.scenarios, self.clients) = (true, 0),
            _ => self.provoke_job_bug(bug),
        }
    }

    /// Like `provoke`, for the bugs of deliveries, tenants and steps.
    fn provoke_job_bug(&mut self, bug: Bug) {
        match bug {
            Bug::SuspectHoldsForever
            | Bug::SuspectWakesNobody
            | Bug::SettlementWakesNoCaller
            | Bug::PurgeWakesNoCaller
            | Bug::FirstDeathEndsWait
            | Bug::RemovalUnreported
            | Bug::BackoffCountsAttempts
            | Bug::TenantLeasesIgnored
            | Bug::TenantTurnsIgnored
            | Bug::TenantMaxLeasedExceeded
            | Bug::IdleTenantForgetsRate
            | Bug::TenantLimitsLostWithLeader
            | Bug::TenantRateWakesNobody
            | Bug::TenantsShareMaxLen
            | Bug::TenantDefaultsNotApplied
            | Bug::DeadLetterLosesTenant
            | Bug::StepCommitsTwice
            | Bug::DeadLetterLosesSteps
            | Bug::ProgressKeepsFailures
            | Bug::EntriesOutliveJob
            | Bug::AckAfterWait
            | Bug::EarlySignalLost
            | Bug::SignalWakesNoJob
            | Bug::EachWaitMovesDeadline
            | Bug::ChildSpawnedTwice
            | Bug::ChildWakesNoParent
            | Bug::RemovedChildUnreported
            | Bug::WaitEndsWithLeader
            | Bug::FailedWaitKept
            | Bug::RepeatedWaitWithdrawn => (self.scenarios, self.clients) = (true, 0),
            _ => self.provoke_history_bug(bug),
        }
    }

    /// Like `provoke`, for the bugs of names, histories, inboxes and commands on children.
    fn provoke_history_bug(&mut self, bug: Bug) {
        match bug {
            Bug::MessageReceivedTwice
            | Bug::InboxOutOfOrder
            | Bug::TimeoutSkipsMessage
            | Bug::MessageWakesNoJob
            | Bug::UnreadMessagesLost
            | Bug::LateMessageLost
            | Bug::UnreadLetterRedriven
            | Bug::AbandonmentEndsWithParent
            | Bug::RedriveSkipsAllOrphans
            | Bug::EndedNameLosesTenant
            | Bug::TransactionMixesTenants
            | Bug::ClosedInboxAccepts
            | Bug::CloseSkipsLateMessage
            | Bug::SendReservesReceives
            | Bug::FullJobCannotReceive
            | Bug::ReopenIgnoresLaterSteps
            | Bug::ReopenKeepsDelivery
            | Bug::MigrationLosesName
            | Bug::ForgetTakesYoungNames
            | Bug::ShortHistoryTakesResult
            | Bug::EventLosesResult => (self.scenarios, self.clients) = (true, 0),
            Bug::NameEndsWithDeath | Bug::ExpiryAddsNoEvent => self.focus_on_deletions(bug),
            Bug::RetryRepeatsFinishedChild | Bug::GrandchildrenOverlooked => {
                self.disable_faults();
                (self.programs, self.clients) = (true, 0);
            }
            _ => self.provoke_cache_bug(bug),
        }
    }

    /// Like `provoke`, for the bugs of caches and their leases. Does nothing for other bugs.
    fn provoke_cache_bug(&mut self, bug: Bug) {
        match bug {
            Bug::BatchGrantsUnrecorded => {
                (self.programs, self.clients, self.cache_memory) = (true, 1, 1 << 20)
            }
            Bug::InvalidationPushMissed
            | Bug::CachedReplyUnchecked
            | Bug::WriteNoticeMissed
            | Bug::MissedInvalidation
            | Bug::InvalidatedLineKept
            | Bug::WriterLineKept
            | Bug::CachedDuringWrite => self.focus_on_reads(),
            Bug::OwnWriteAssumedDone | Bug::EarlyExpiry => self.provoke_by_replies(bug),
            Bug::OvertakenFillKept | Bug::RenewalAnswersInvalidation => {
                self.focus_on_reads();
                self.lossy = true;
                self.fault_interval_us = self.fault_interval_us.min(400_000);
            }
            Bug::ExpiredLeaseRenewed | Bug::LeaseBeyondHome => {
                self.focus_on_reads();
                (self.partitions, self.pauses, self.lossy) = (true, true, true);
                self.fault_interval_us = self.fault_interval_us.min(150_000);
            }
            Bug::LeaseKeptInTransfer => {
                self.node_stops = true;
                self.fault_interval_us = self.fault_interval_us.min(400_000);
            }
            _ => {}
        }
    }

    /// Changes the plan of a run, to find bugs that delete too much.
    fn focus_on_deletions(&mut self, bug: Bug) {
        if bug == Bug::TenantLimitsLostWithLeader {
            return self.provoke_by_scenario(bug);
        }
        self.disable_faults();
        (self.deletions, self.shards, self.clients) = (true, 1, 0);
        (self.store_max, self.store_evicts) = ((bug == Bug::EvictionCrossesDatabases).then_some(400), true);
        self.floods = matches!(
            bug,
            Bug::FlushesConfused
                | Bug::NameEndsWithDeath
                | Bug::FullHistoryDropsTwo
                | Bug::ScriptEvictedEarly
                | Bug::LongRepliesDropped
                | Bug::UnconfirmedRepliesDeleted
                | Bug::SessionEndTakesOtherReplies
        );
    }

    /// Changes the plan of a run, to find bugs in the order of messages. Nodes and links fail only
    /// if `with_faults` is true.
    fn focus_on_order(&mut self, with_faults: bool) {
        self.only_profile = Some(Profile::Ordered);
        if !with_faults {
            self.fault_interval_us = 0;
        }
    }

    /// Changes the plan of a run, to find bugs with the client of `workload/redrives.rs`. Nodes
    /// crash only if `with_crashes` is true.
    fn focus_on_long_work(&mut self, with_crashes: bool) {
        (self.redrives, self.clients, self.shards, self.pipeline) = (true, 0, 1, 16);
        (self.crashes, self.disconnects) = (with_crashes, false);
        self.fault_interval_us = if with_crashes { 400_000 } else { 0 };
    }

    /// Changes the plan of a run, to find bugs of subscriptions: links between nodes fail while
    /// messages are on their way.
    fn focus_on_lost_messages(&mut self) {
        (self.only_profile, self.link_cuts) = (Some(Profile::Queues), true);
        self.fault_interval_us = self.fault_interval_us.min(400_000);
    }

    /// Changes the plan of a run, to find bugs of locks: many clients compete for locks, and
    /// nothing fails.
    fn focus_on_locks(&mut self) {
        (self.clients, self.shards, self.fault_interval_us) = (14, 1, 0);
        self.only_profile = Some(Profile::Locks);
    }

    /// Changes the plan of a run, to find bugs in the removal of members: an operator removes nodes
    /// from the cluster while clients of these nodes hold locks.
    fn provoke_removals(&mut self) {
        self.focus_on_membership();
        (self.nodes, self.spares, self.shards) = (6, 0, 1);
        self.clients = 14;
        self.only_profile = Some(Profile::Locks);
        self.fault_interval_us = 0;
    }

    /// Changes the plan of a run, to find a bug that shows only in the replies to clients: there is
    /// one node, and nothing fails.
    fn provoke_by_replies(&mut self, bug: Bug) {
        self.focus_on_reads();
        self.fault_interval_us = 0;
        if bug == Bug::EarlyExpiry {
            // With this bug, a key expires one millisecond too early. There is only one node,
            // because a commit on several nodes takes longer than this, and the check would not
            // notice the bug.
            (self.nodes, self.only_profile) = (1, Some(Profile::Expiring));
        } else {
            (self.nodes, self.only_profile) = (1, Some(Profile::Ambiguous));
        }
    }
}
