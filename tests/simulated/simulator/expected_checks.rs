//! The check that must find each deliberate bug. A new bug does not compile without a line here.

use quorate_engine::deliberate_bugs::Bug;

use crate::check::{deletions, lock_rules, unlogged_refusals};
use crate::programs::pipeline;
use crate::progress;
use crate::scenarios::{
    abandoned_children, cold_messages, crashing_jobs, dated_events, downtime, ended_names, endless_tree,
    endless_workflow, failed_waits, frozen_leader, full_catch_up, full_follower, full_history, full_job,
    handovers, inbox, job_keys, late_founder, library_keys, listed_workers, mixed_files, old_dead_letters,
    paced_snapshots, prefixes, rate_limits, reopened_receive, results_in_events, returning_node, sentinels,
    slewed_clocks, slow_disks, small_learner, small_replica, spread, steady_locks, tenant_names,
    unlogged_writes, unreached_nodes, unread_messages,
};

/// What must find a bug, and must pass without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedCheck {
    /// The first violation of a simulated run must have this `Violation::property`.
    Property(&'static str),
    /// The file and the name of a test, for a bug that the simulator finds too rarely.
    Test(&'static str, &'static str),
}

#[must_use]
#[allow(clippy::too_many_lines, reason = "only a single match proves that no bug is missing")]
pub fn expected_check(bug: Bug) -> ExpectedCheck {
    use ExpectedCheck::{Property, Test};
    match bug {
        Bug::ReplyBeforeDurable | Bug::TermSentUnsynced => Property("terms are durable"),
        Bug::RecycledRecord | Bug::CommitSharesBlock | Bug::VoteForgotten | Bug::SnapshotUnsynced => {
            Property("journal recovery")
        }
        Bug::ElectionIgnoresDisk | Bug::MessageFileUnsynced | Bug::DeletedEntriesExpected => {
            Property("service recovers")
        }
        Bug::StopReliesOnHeartbeats => Property("writes go on after a permitted stop"),
        Bug::ZonesIgnored => Property("replicas spread over the zones"),
        Bug::ZoneLossNeedsNoMajority => Property("shards survive the loss of a zone"),
        Bug::ReachIgnored => Property("the leader reaches all members"),
        Bug::NewDirectoryVotes | Bug::AbsentFoundersIgnored => Property("one leader per term"),
        Bug::ClockCheckedLate => Property("one wrong clock"),
        Bug::StaleReads
        | Bug::RetryAppliedTwice
        | Bug::ReadOvertakesWrites
        | Bug::LostFlush
        | Bug::ConditionsIgnored
        | Bug::ValuesNotCompared
        | Bug::LostDelete
        | Bug::WatchIgnored
        | Bug::InvalidatedLineKept
        | Bug::ExpiredLeaseRenewed
        | Bug::WriterLineKept
        | Bug::RenewalAnswersInvalidation => Property("linearizable registers"),
        Bug::LongLockoutForgotten
        | Bug::LeaseBeyondPromise
        | Bug::LeaseTooLong
        | Bug::LeaderLeaseIgnoresSlew
        | Bug::LeaseKeptInTransfer
        | Bug::LeaseBeyondHome => Property("one leader within a lease"),
        Bug::LongProbesRepeated | Bug::SnapshotOvertakesAppends => Property("entries are sent once"),
        Bug::EarlyExpiry => Property("expiry"),
        Bug::AppliedAfterRejection | Bug::LockOrderIgnored | Bug::WaitAssumed => Property("connection order"),
        Bug::CloseOvertakesRequests => Property("no orphaned locks"),
        Bug::FalseTryAgain | Bug::FalseOom => Property("outcome"),
        Bug::FreeLockRefused => Property(unlogged_refusals::PROPERTY),
        Bug::SnapshotAnsweredEarly => Property("completed snapshots are durable"),
        Bug::LostReplicaActs => Property("one leader per term"),
        Bug::ConflictIgnored => Property("log matching"),
        Bug::FullDiskRefusesDeletes | Bug::DeletedDataKept => Property("a full disk has a way out"),
        Bug::ConfigurationForgotten => Property("engine assertions hold"),
        Bug::MemberSessionEndsEarly | Bug::DoubleGrant | Bug::SlotOverbooked => Property("lock exclusion"),
        Bug::OldEntriesRaised | Bug::PayloadsUnchecked => Property("equal digests"),
        Bug::LevelRisesEarly | Bug::FloorMarksManifest => Property("feature levels"),
        Bug::UserChangeUnconfirmed
        | Bug::UsersOutliveSession
        | Bug::OldUsersServed
        | Bug::UserDeleteTakesAll => Property("changes of users hold on all nodes"),
        Bug::ForeignSessionResumed => Property("client sessions belong to their users"),
        Bug::ClosedSessionStays => Property("a closed client session has ended"),
        Bug::TokenReused => Property("rising tokens"),
        Bug::WaiterOvertaken => Property("lock fairness"),
        Bug::GrantTimesForgotten => Property("ages of locks"),
        Bug::LostLockUnreported => Property("lost locks are reported"),
        Bug::PassingCommandWaits => Property("UNLOCK passes waiting commands"),
        Bug::DeadlockIgnored
        | Bug::OuterLocksIgnored
        | Bug::OuterTokensIgnored
        | Bug::RepeatedLockGranted
        | Bug::SlotsKeptApart => Property(lock_rules::PROPERTY),
        Bug::FenceIgnored => Property("fenced writes"),
        Bug::FlushCrossesDatabases
        | Bug::DurableKeysEvicted
        | Bug::OtherFieldsLost
        | Bug::HashCachedAsString => Property("a hash in a durable database stays whole"),
        Bug::BatchGrantsUnrecorded => Property("a batch of reads caches no stale value"),
        Bug::PartialExec | Bug::ExecUnchecked => Property("exactly-once steps"),
        Bug::LostMessage | Bug::LostAck | Bug::DedupeIgnored | Bug::StaleAckAccepted | Bug::NoRedelivery => {
            Property("queues")
        }
        Bug::SilentClientServed | Bug::KeyOrderIgnored | Bug::GroupOverlooked | Bug::UniqueOverlaps => {
            Property("message order and groups")
        }
        Bug::LeasesNotRestarted => Property("messages stay leased"),
        Bug::LostPushesCounted => Property("subscribers receive messages"),
        Bug::TurnsIgnored
        | Bug::ReturnedKeyGoesFirst
        | Bug::PriorityIgnored
        | Bug::KeyLimitExceeded
        | Bug::KeepCountsAsFailure
        | Bug::ExpiryIsNoFailure => Property("turns, priorities, key limits and failures"),
        Bug::RedriveRepliesFirst
        | Bug::GroupDelRepliesFirst
        | Bug::DeletionOvertakesRedrive
        | Bug::PurgedUniqueAwaited
        | Bug::FirstTtlWins => Property("work in steps looks complete"),
        Bug::SettlementWakesNoCaller
        | Bug::PurgeWakesNoCaller
        | Bug::FirstDeathEndsWait
        | Bug::RemovalUnreported => Property("callers and workers learn of the end of a job"),
        Bug::BackoffCountsAttempts => Property("the delay after a failure doubles"),
        Bug::TenantLeasesIgnored | Bug::TenantTurnsIgnored | Bug::DeadLetterLosesTenant => {
            Property("tenants get fair shares")
        }
        Bug::TenantMaxLeasedExceeded
        | Bug::IdleTenantForgetsRate
        | Bug::TenantRateWakesNobody
        | Bug::TenantsShareMaxLen
        | Bug::TenantDefaultsNotApplied => Property("each tenant has its own limits"),
        Bug::StepCommitsTwice | Bug::DeadLetterLosesSteps | Bug::ProgressKeepsFailures => {
            Property("a step commits once")
        }
        Bug::EntriesOutliveJob => Property("no entry outlives its job"),
        Bug::AckAfterWait
        | Bug::EarlySignalLost
        | Bug::SignalWakesNoJob
        | Bug::EachWaitMovesDeadline
        | Bug::ChildSpawnedTwice
        | Bug::ChildWakesNoParent
        | Bug::RemovedChildUnreported => Property("no signal or end of a child is missed"),
        Bug::RemovedJobCommits => Property("a removed job never commits"),
        Bug::RetriedJobLost | Bug::RetriedJobDoubled => Property("a retried job is neither lost nor doubled"),
        Bug::RateLostWithLeader | Bug::PauseLostWithLeader | Bug::MaxLeasedExceeded => {
            Property("rates and pauses hold")
        }
        Bug::SessionEndIsFailure => Property("the end of a node fails no job"),
        Bug::SuspectsShareConnection => Property("only the guilty job dies"),
        Bug::CancelMissesRequest | Bug::DisplacedAttemptUnanswered => Property("a cancelled wait ends"),
        Bug::PublishOvertakesWrites => Property("live messages follow earlier writes"),
        Bug::InterruptedMessageRepeated => Property("live messages"),
        Bug::MissedInvalidation
        | Bug::CachedDuringWrite
        | Bug::WriteNoticeMissed
        | Bug::InvalidationPushMissed
        | Bug::CachedReplyUnchecked
        | Bug::OwnWriteAssumedDone => Property("cached values are current"),
        Bug::TicketOvertakesWrite => {
            Test("engine/tests/getv_fill.rs", "a_write_in_flight_revokes_a_later_ticket")
        }
        Bug::TicketSurvivesDelete => Property("no stale fill is stored"),
        Bug::AllClientsFill => Property("one client fills a key at a time"),
        Bug::ExpiryWakesNoReader | Bug::ReleaseWakesNoReader => Property("a waiting read misses no change"),
        Bug::DeleteCrossesDatabases
        | Bug::OverwriteCrossesDatabases
        | Bug::ExpiryCrossesDatabases
        | Bug::EvictionCrossesDatabases
        | Bug::MoveOverwrites
        | Bug::FieldDeleteTakesHash
        | Bug::FlushesConfused
        | Bug::SessionEndTakesOtherReplies
        | Bug::ScriptEvictedEarly
        | Bug::UnconfirmedRepliesDeleted
        | Bug::LongRepliesDropped
        | Bug::RemoveAlwaysForgets
        | Bug::UnlockTakesNextHolder
        | Bug::ForceTakesNextLock
        | Bug::LeaseEndTakesNextHolder
        | Bug::DisconnectTakesNextHolder
        | Bug::PubNeedsDefaultGroup
        | Bug::TtlTakesNextMessage
        | Bug::RemoveTakesNextMessage
        | Bug::AckCrossesGroups
        | Bug::ReasonCutEarly
        | Bug::GroupDelPurgesTopic
        | Bug::PurgeTakesDeadLetters
        | Bug::MoveDropsHeaders
        | Bug::SimilarIsDuplicate
        | Bug::DedupWindowEndsForAll
        | Bug::TenantLimitsLostWithLeader
        | Bug::IdleTopicLosesSettings => Property("deletions take nothing else"),
        Bug::RestoreDropsLeasedMessages => Property("a restore keeps all data"),
        Bug::RestoreRepeatsNumbers => Property("a second restore repeats no number"),
        Bug::DowntimeIgnored | Bug::TtlStartsAfterDowntime => Property(downtime::COUNTS),
        Bug::DowntimeByOwnClock | Bug::DowntimeEndsLeases => Property(downtime::SPARES),
        Bug::SalvageSkipsEntry => Property("salvage keeps all entries"),
        Bug::StrictNotUndone | Bug::StrictRefusesConditions => {
            Property("a strict transaction is whole or has no effect")
        }
        Bug::ForgetIgnored | Bug::DuplicateHidden => {
            Property("a duplicate is shown, and FORGET frees its ID")
        }
        Bug::ReturnedExpiredJobDropped => Property("an expired job becomes a dead letter"),
        Bug::FutileEviction | Bug::EvictionWithheld => Property("keys are evicted only to end a shortage"),
        Bug::DroppedStateTakesEntries | Bug::CatchUpReportsMemory => Property(full_catch_up::PROPERTY),
        Bug::FullNodeRefusesResults | Bug::ResultsExhaustReserve => Property("workers drain a full node"),
        Bug::SuspectHoldsForever => Property("a suspect can wait for another job"),
        Bug::OwnEvictionSettingsUsed => Property("a database that any member protects is kept"),
        Bug::SuspectWakesNobody => Property("the end of a suspect serves its worker"),
        Bug::EndedWaitBlocksLock => Property(progress::LOCKS),
        Bug::LockDeadlinesOverlooked | Bug::UnixDeadlineRefused => Property(progress::TIMERS),
        Bug::FullNodeRefusesWorkers | Bug::FullNodeRefusesLocks => Property(progress::FULL_NODE),
        Bug::JobsNeverHeld | Bug::ReserveSharedByAllJobs | Bug::NewJobsAlwaysHeld => {
            Property(progress::FLOWS)
        }
        Bug::EventsGiveWay => Property(full_history::KEPT),
        Bug::HistoryFillsNode | Bug::HistoryRefusesQueuedJobs => Property(full_history::OTHERS_GO_ON),
        Bug::StuckJobStopsOthers => Property(endless_tree::PROPERTY),
        Bug::PrefixOmitsDeletions => Property(prefixes::VIEWS),
        Bug::PrefixWakesNoReader => Property(prefixes::PRESENT),
        Bug::BucketEmptiesEarly | Bug::RepeatedCallRefused => Property(rate_limits::PROPERTY),
        Bug::RepeatedWriteUnlogged | Bug::PassedWriteResent | Bug::UnloggedWriteOvertakes => {
            Property(unlogged_writes::PROPERTY)
        }
        Bug::FlushTakesResults => Property(library_keys::PROPERTY),
        Bug::CacheLeaseIgnoresSlew => Property(slewed_clocks::FOLLOWER),
        Bug::ExpiryIgnoresSlew => Property(slewed_clocks::EXPIRY),
        Bug::SlowLinksShortenLease => Property(slewed_clocks::LOCAL_READS),
        Bug::EarlierJobsNotSuspected | Bug::IsolatedJoinsOthers => Property(crashing_jobs::HEALTHY),
        Bug::BusyWorkerNeverReserved | Bug::OnlyBlamedCrashesCount => Property(crashing_jobs::GUILTY),
        Bug::DeadChildExpires | Bug::KeptDeadLetterForgotten => Property(old_dead_letters::PROPERTY),
        Bug::ClosedWorkerStays => Property(listed_workers::PROPERTY),
        Bug::DeadTtlCountsFromPub => Property(deletions::PROPERTY),
        Bug::DirectReadOutlastsLease => Property(frozen_leader::PROPERTY),
        Bug::FoundedBySpread | Bug::SpreadNotRenewed | Bug::UnfinishedSpreadStored => {
            Property(spread::PROPERTY)
        }
        Bug::WaitEndsWithLeader => Property(handovers::PROPERTY),
        Bug::JobKeyEndsWithDeath | Bug::JobKeyNeverEnds | Bug::BoundKeyCachedForever => {
            Property(job_keys::LIFETIME)
        }
        Bug::MessageReceivedTwice
        | Bug::InboxOutOfOrder
        | Bug::TimeoutSkipsMessage
        | Bug::MessageWakesNoJob => Property(inbox::PROPERTY),
        Bug::UnreadMessagesLost | Bug::LateMessageLost | Bug::UnreadLetterRedriven => {
            Property(unread_messages::PROPERTY)
        }
        Bug::AbandonmentEndsWithParent | Bug::RedriveSkipsAllOrphans => {
            Property(abandoned_children::PROPERTY)
        }
        Bug::EndedNameLosesTenant | Bug::TransactionMixesTenants => Property(tenant_names::PROPERTY),
        Bug::ClosedInboxAccepts | Bug::CloseSkipsLateMessage => Property(endless_workflow::PROPERTY),
        Bug::SendReservesReceives | Bug::FullJobCannotReceive => Property(full_job::PROPERTY),
        Bug::ReopenIgnoresLaterSteps | Bug::ReopenKeepsDelivery => Property(reopened_receive::PROPERTY),
        Bug::MigrationLosesName => Property(ended_names::UPGRADE),
        Bug::ForgetTakesYoungNames => Property(ended_names::FORGET),
        Bug::ShortHistoryTakesResult => Property(results_in_events::PROPERTY),
        Bug::EventLosesResult => Property(dated_events::PROPERTY),
        Bug::ColdEntryApplied | Bug::ColdReadAnswered => Property(cold_messages::PROPERTY),
        Bug::UpkeepUnpaced
        | Bug::SnapshotsBeginTogether
        | Bug::PaceIgnoresLog
        | Bug::PaceIgnoresRoom
        | Bug::PaceIgnoresWaiters => Property(paced_snapshots::PROPERTY),
        Bug::ReturningNodeNamed | Bug::OwnMasterNamed | Bug::CutOffSentinelServes => {
            Property(sentinels::MASTER)
        }
        Bug::MessageGapsNotRelayed | Bug::CutOffSubscribersStay => Property(sentinels::SUBSCRIBERS),
        Bug::MissedLogDropped | Bug::MissedLogUnlimited => Property(returning_node::PROPERTY),
        Bug::MinorityRefusesJobs => Property(small_replica::PROPERTY),
        Bug::DeletedMessagesKept | Bug::FollowerFillsLeader => Property(mixed_files::PROPERTY),
        Bug::PeakRefusesLocks | Bug::LocksExhaustReserve => Property(steady_locks::PROPERTY),
        Bug::SmallLearnerLimits | Bug::LearnerForgetsBuffers => Property(small_learner::PROPERTY),
        Bug::NeededLearnerLimits => Property(small_learner::TOO_SMALL),
        Bug::SpareKeysKept => Property(job_keys::ROOM),
        Bug::UnreachedNodeServed | Bug::UnreachedForever => Property(unreached_nodes::JOBS),
        Bug::FormerSessionsKept => Property(unreached_nodes::RESTART),
        Bug::FailedWaitKept | Bug::RepeatedWaitWithdrawn => Property(failed_waits::PROPERTY),
        Bug::WaitsNeverChecked => Property(progress::LOCKS),
        Bug::StalledLeaderAlwaysResigns | Bug::StallsForgotten => Property(slow_disks::PROPERTY),
        Bug::FirstSessionRushed => Property(slow_disks::FIRST_LOCK),
        Bug::ReportsNotAwaited => Property(full_follower::PROPERTY),
        Bug::LevelAssumed => Property(late_founder::PROPERTY),
        Bug::NameEndsWithDeath => Property(deletions::NAMES),
        Bug::ExpiryAddsNoEvent => Property(deletions::EVENTS),
        Bug::FullHistoryDropsTwo | Bug::RemovalTakesDeadChildren => Property(deletions::PROPERTY),
        Bug::NameNeverEnds | Bug::AckAddsTwoEvents => Property(progress::RECORDS),
        Bug::RetryRepeatsFinishedChild => Property(pipeline::RETRY),
        Bug::GrandchildrenOverlooked => Property(pipeline::REMOVAL),

        Bug::TimersWaitForCrowd => {
            Test("engine/tests/crowds.rs", "the_timers_of_a_bystander_pass_every_crowd")
        }
        Bug::RepeatedWaitSearchesQueue | Bug::EventsNeverAge => {
            Test("tests/simulated/crowds/main.rs", "deliberate_bugs_are_found")
        }
        Bug::TreeBelowItsLevel => Test("engine/src/state/keys/tree_tests.rs", "an_early_tree_is_found"),
        Bug::BackfillMissesSettled => {
            Test("engine/src/state/queues/commands/tests/backfill.rs", "a_missed_message_is_found")
        }
        Bug::DepartedClientKept => {
            Test("engine/tests/client_sessions.rs", "a_session_that_never_ends_is_found")
        }
        Bug::RenewalRefusedUnderLoad => Test(
            "engine/tests/client_sessions.rs",
            "nodes_keep_their_sessions_with_a_leader_that_rejects_all_else",
        ),
        Bug::FailuresExhaustReserve | Bug::SlowdownNeverEnds => {
            Test("engine/tests/failing_jobs.rs", "deliberate_bugs_are_found")
        }
        Bug::SharedCrashKills
        | Bug::SharedIgnored
        | Bug::CrashesUnlimitedByDefault
        | Bug::SurvivorStaysSuspect
        | Bug::PostponingAlwaysClears
        | Bug::AnnouncedStopCounts
        | Bug::CrashingGroupNotSlowed
        | Bug::CrashPauseBeginsEarly
        | Bug::AckKeepsCrashStreak
        | Bug::PlainNackNeverWaits => {
            Test("tests/simulated/cluster/crashes/mod.rs", "deliberate_bugs_are_found")
        }
        Bug::SuspectAlwaysExcused => Test(
            "engine/src/state/queues/commands/tests/waiting_parents.rs",
            "a_guilty_child_dies_before_its_parents",
        ),
        Bug::ChecksIgnoreEarlierCommands => Test("engine/tests/job_pairs.rs", "blind_checks_are_found"),
        Bug::GroupsShareTtl => Test("engine/tests/separate_groups.rs", "a_shared_ttl_is_found"),
        Bug::RetryIgnoresGroup => Test("engine/tests/separate_groups.rs", "a_retry_in_other_groups_is_found"),
        Bug::ChangedEntrySkipped => {
            Test("engine/src/state/queues/commands/tests/steps.rs", "a_skipped_change_of_an_entry_is_found")
        }
        Bug::DeadStepsUnprotected => {
            Test("tests/simulated/cluster/whole_table.rs", "unprotected_steps_are_found")
        }
        Bug::LostPushStaysLeased | Bug::ArrivedPushReturned => {
            Test("tests/simulated/cluster/lost_pushes.rs", "deliberate_bugs_are_found")
        }
        Bug::WaitHoldsEarlierCommands => {
            Test("tests/simulated/cluster/resent_commands.rs", "a_wait_that_holds_earlier_commands_is_found")
        }
        Bug::RefusalEndsAtRouter => {
            Test("tests/simulated/cluster/text_order.rs", "deliberate_bugs_are_found")
        }
        Bug::OrphanedReplyRefused | Bug::GapNotHashed => {
            Test("engine/tests/generated_requests/mod.rs", "known_faults_are_found")
        }
        Bug::FormerLeaderExitsAtOnce => Test(
            "engine/tests/stopping_leaders.rs",
            "no_write_through_another_node_fails_when_a_leader_stops",
        ),
        Bug::StopReliesOnOldAnswers => Test(
            "engine/tests/stops_after_restarts.rs",
            "a_restarted_node_counts_only_after_its_replica_has_answered_again",
        ),
        Bug::LeaseFromResponse => Test(
            "engine/tests/leader_leases.rs",
            "a_delayed_reply_extends_the_lease_only_from_the_time_of_its_request",
        ),
        Bug::VoteLockoutForgotten => {
            Test("engine/tests/leader_leases.rs", "a_restarted_voter_still_respects_a_possible_lease")
        }
        Bug::LevelIgnored => Test(
            "tests/releases/recorded_releases.rs",
            "the_recorded_log_shows_a_change_that_ignores_its_level",
        ),
        Bug::ForwardedLevelIgnored => Test(
            "engine/tests/rejected_requests.rs",
            "a_forwarded_command_of_a_higher_level_gets_an_entry_of_that_level",
        ),
        Bug::ReservationReadOvertaken => Test(
            "engine/tests/reservations.rs",
            "a_later_read_of_the_connection_returns_no_older_value_than_the_reservation",
        ),
        Bug::LeaseReadsKept => {
            Test("engine/tests/quorum_reads.rs", "a_leader_whose_clock_has_stood_still_waits_for_a_majority")
        }
        Bug::ExpiredByClock => Test("engine/tests/key_expiry.rs", "a_key_expires_by_the_time_of_the_log"),
        Bug::EarlierInvalidationIgnored | Bug::OvertakenFillKept => {
            Test("engine/tests/cache_model/tests.rs", "every_broken_rule_is_seen")
        }
    }
}
