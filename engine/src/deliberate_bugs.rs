//! Deliberate bugs. The tests run with each of them, and must then report an error. This proves
//! that the tests would find such a mistake.
//!
//! A new bug takes one entry in the list below, and one condition `self.bug.is(Bug::…)` at the
//! place where it occurs. In normal builds, `ActiveBug` has no size and `is` always returns
//! `false`, so the compiler removes the condition. The feature `bugs` is for tests only.

macro_rules! bugs {
    ($($(#[$description:meta])+ $bug:ident,)+) => {
        /// A deliberate bug, which a test enables to check that it is detected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug { $($(#[$description])+ $bug,)+ }

        impl Bug {
            /// All deliberate bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)+];
        }
    };
}

/// The bug that a test has enabled, if any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ActiveBug(#[cfg(any(test, feature = "bugs"))] pub Option<Bug>);

impl ActiveBug {
    #[cfg(any(test, feature = "bugs"))]
    pub(crate) fn is(self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    #[cfg(not(any(test, feature = "bugs")))]
    pub(crate) const fn is(self, _: Bug) -> bool {
        false
    }
}

bugs! {
    /// A node sends replies and messages before the journal has synced the entries that they depend
    /// on.
    ReplyBeforeDurable,
    /// After a restart, the journal accepts an old record that is left in a reused segment file.
    RecycledRecord,
    /// A commit begins in the disk block in which the previous one ends, so a torn block destroys
    /// both.
    CommitSharesBlock,
    /// After a restart, a node has forgotten its terms and votes, so it may vote twice in a term.
    VoteForgotten,
    /// The only voter of a shard sends entries to its learners before its new term is durable.
    TermSentUnsynced,
    /// Election timeouts are the same on slow disks as on fast ones.
    ElectionIgnoresDisk,
    /// A node may stop if the others answer heartbeats, even if they cannot store entries.
    StopReliesOnHeartbeats,
    /// A node may stop because of the answers that another one gave before its restart.
    StopReliesOnOldAnswers,
    /// A stopping node exits as soon as it leads no shard, while others still send it requests.
    FormerLeaderExitsAtOnce,
    /// A starting node founds the shards that its member list gives it, not those of the ring.
    FoundedBySpread,
    /// The first plan of MEMBER SPREAD stays when the members change.
    SpreadNotRenewed,
    /// A plan is stored before its moves have finished.
    UnfinishedSpreadStored,
    /// Replicas are placed without regard to the zones of their nodes.
    ZonesIgnored,
    /// A node says that a shard survives the loss of a zone if any replica is outside of it.
    ZoneLossNeedsNoMajority,
    /// Leaders are chosen without regard to the members that they reach.
    ReachIgnored,
    /// A node with a new data directory votes before it has asked the other founders.
    NewDirectoryVotes,
    /// Nodes with new data directories found their cluster while another founder does not answer.
    AbsentFoundersIgnored,
    /// After a step of its wall clock, a node compares the clock with others only at the next tick.
    ClockCheckedLate,
    /// A new leader continues shard time from its log, however long the shard had no leader.
    DowntimeIgnored,
    /// A new leader measures the downtime by its own wall clock alone.
    DowntimeByOwnClock,
    /// Downtime uses up leases, sessions and the windows of publishers' IDs.
    DowntimeEndsLeases,
    /// The TTL of a message whose delay has ended in a downtime starts only after it.
    TtlStartsAfterDowntime,
    /// Each restore of a backup continues with the same tokens, IDs and versions.
    RestoreRepeatsNumbers,
    /// A leader answers reads from its lease, although lease reads are switched off.
    LeaseReadsKept,
    /// A leader answers reads between its turns although its lease has ended.
    DirectReadOutlastsLease,
    /// After a restart, a voter votes at once, although the lease of the old leader may be valid.
    VoteLockoutForgotten,
    /// After a restart, a voter keeps only the lockout of a fast network.
    LongLockoutForgotten,
    /// A leader assumes that the lockouts of the other replicas are as long as its own.
    LeaseBeyondPromise,
    /// Each probe for the end of a follower's log carries all the entries that may be missing.
    LongProbesRepeated,
    /// The offer of a snapshot takes the connection for heartbeats (in the simulator's network).
    SnapshotOvertakesAppends,
    /// A leader's lease lasts longer than the time in which the other nodes grant no votes.
    LeaseTooLong,
    /// A leader's lease allows for only 1 % of difference between the rates of two clocks.
    LeaderLeaseIgnoresSlew,
    /// The same for the time that a write waits for the end of a cache lease.
    CacheLeaseIgnoresSlew,
    /// The same for the copy of a key that expires.
    ExpiryIgnoresSlew,
    /// The election timeout on slow links leaves no room for the margin of the leases.
    SlowLinksShortenLease,
    /// A leader's lease starts when the response arrives, instead of when the leader sent the
    /// request.
    LeaseFromResponse,
    /// A leader answers reads from its lease while it transfers leadership to another node.
    LeaseKeptInTransfer,
    /// A leader answers reads without checking that it is still the leader.
    StaleReads,
    /// A reader sees a key as expired before the expiry is in the log. So the key can reappear
    /// under the next leader.
    ExpiredByClock,
    /// If a client session sends a request twice, the request takes effect twice.
    RetryAppliedTwice,
    /// After a rejected command, later commands of the same pipeline are still executed.
    AppliedAfterRejection,
    /// A read is answered although earlier writes of its connection have not taken effect.
    ReadOvertakesWrites,
    /// A lock command is executed before the commands that its connection sent earlier to other
    /// shards.
    LockOrderIgnored,
    /// When a connection closes, its locks are released before its earlier requests take effect.
    CloseOvertakesRequests,
    /// A node answers `-TRYAGAIN`, which promises that a command has no effect, although the
    /// command was proposed.
    FalseTryAgain,
    /// A node answers `-OOM`, which promises that a command has no effect, although the command was
    /// proposed.
    FalseOom,

    /// A replica replaces its old snapshot by a new one that is not synced, so a power failure may
    /// lose both.
    SnapshotUnsynced,
    /// A snapshot names messages in a file that is not synced, so a power failure may lose them.
    MessageFileUnsynced,
    /// A leader tries to read old log entries from its journal, although a snapshot has replaced
    /// these entries and the journal may have deleted them.
    DeletedEntriesExpected,
    /// An entry reads its messages from the disk in the event loop.
    ColdEntryApplied,
    /// A search reads its messages from the disk in the event loop.
    ColdReadAnswered,
    /// No replica keeps the log for an absent one, which must then fetch a snapshot.
    MissedLogDropped,
    /// The log for an absent replica grows without a limit.
    MissedLogUnlimited,
    /// Snapshots are always written at full speed.
    UpkeepUnpaced,
    /// All replicas begin a snapshot at the same size of the log.
    SnapshotsBeginTogether,
    /// The pace of a snapshot does not rise with the load.
    PaceIgnoresLog,
    /// A snapshot keeps its pace when the memory or the disk gets short.
    PaceIgnoresRoom,
    /// A snapshot keeps its pace when a client or a follower waits.
    PaceIgnoresWaiters,
    /// Sentinels name the ready node with the lowest id, so its return moves the clients again.
    ReturningNodeNamed,
    /// Each Sentinel chooses the master among the nodes that it reaches itself.
    OwnMasterNamed,
    /// A Sentinel learns of missed live messages only from the node of their publisher.
    MessageGapsNotRelayed,
    /// A node that is cut off keeps its subscribers.
    CutOffSubscribersStay,
    /// A Sentinel names a master and keeps its clients while it is cut off.
    CutOffSentinelServes,
    /// A topic with a history refuses new jobs for the disk of a single replica.
    MinorityRefusesJobs,
    /// SNAPSHOT returns OK before the manifest (the file that names the valid snapshots) is
    /// durable.
    SnapshotAnsweredEarly,
    /// A replica that has lost acknowledged entries still votes and can become leader.
    LostReplicaActs,
    /// A follower keeps the entries of an earlier leader, and appends those of the new one.
    ConflictIgnored,
    /// A node with a full disk also refuses the commands that free space.
    FullDiskRefusesDeletes,
    /// A shard whose data was deleted writes no snapshot, so its files stay.
    DeletedDataKept,
    /// After a restart, a node uses the first configuration of a shard, not the latest one.
    ConfigurationForgotten,
    /// When a node is removed from the cluster, its session ends while its clients still hold
    /// locks.
    MemberSessionEndsEarly,

    /// A new release applies a change to log entries of a level that does not have it.
    LevelIgnored,
    /// A leader writes entries of its own release's level, although a member lacks this level.
    LevelRisesEarly,
    /// A node marks its directory with the floor before it has an entry of that level.
    FloorMarksManifest,
    /// A replica applies the entries of a stored log by the rules of the floor, not by their own.
    OldEntriesRaised,
    /// A leader logs a command of a higher level than it knows.
    ForwardedLevelIgnored,

    /// A change of users gets its reply before all nodes have confirmed it.
    UserChangeUnconfirmed,
    /// A node relies on its copy of the users for longer than on its session.
    UsersOutliveSession,
    /// After a node has opened a session, it serves its old users until it has read the new ones.
    OldUsersServed,
    /// A user can resume the client session of another user.
    ForeignSessionResumed,
    /// A client session keeps its place after SESSION CLOSE.
    ClosedSessionStays,

    /// Successive grants of a lock get the same fencing token.
    TokenReused,
    /// A lock is granted to a second owner while the first one holds it.
    DoubleGrant,
    /// A request for a shared lock is granted before requests that have waited longer.
    WaiterOvertaken,
    /// A semaphore has one holder more than it has slots.
    SlotOverbooked,
    /// A grant removes the times of earlier ones, although their locks are still held.
    GrantTimesForgotten,
    /// A client that asked to be notified when it loses its lock gets no notification.
    LostLockUnreported,
    /// An UNLOCK with a token should take effect at once. But it waits while an earlier command of
    /// its connection, such as LOCK WAIT, waits in a shard.
    PassingCommandWaits,
    /// UNLOCK and KEEPALIVE pass the commands behind one that may wait, even if it does not.
    WaitAssumed,
    /// A command that is sent again waits for a later one that waits, so an UNLOCK can pass it.
    WaitHoldsEarlierCommands,
    /// A lock request is accepted although it causes a deadlock: its owner and other owners then
    /// wait for each other.
    DeadlockIgnored,
    /// The search for deadlocks ignores the option WITHIN.
    OuterLocksIgnored,
    /// The search for deadlocks takes the outer locks of a request for held, although they are not.
    OuterTokensIgnored,
    /// A LOCK without OWNER gets the token that its connection holds already.
    RepeatedLockGranted,
    /// A request for a slot waits for the holders that have named another number of slots.
    SlotsKeptApart,
    /// A write with a fencing token takes effect even if the token is stale.
    FenceIgnored,

    /// FLUSHALL returns OK but deletes nothing.
    LostFlush,
    /// FLUSHDB deletes the keys of all databases.
    FlushCrossesDatabases,
    /// The leader also evicts keys of the databases that the setting does not name.
    DurableKeysEvicted,
    /// A write of a hash drops the fields that it does not name.
    OtherFieldsLost,
    /// A node caches a hash as if it were a string.
    HashCachedAsString,
    /// The leader grants all keys of a batch of reads, but records only the first copy.
    BatchGrantsUnrecorded,
    /// SET writes the key even if its condition (NX, XX or IFVER) is false.
    ConditionsIgnored,
    /// IFEQ and IFNE take every value as equal.
    ValuesNotCompared,
    /// DEL returns a count but deletes nothing.
    LostDelete,
    /// A key expires a millisecond early.
    EarlyExpiry,
    /// Of the commands in a transaction, only the first one takes effect.
    PartialExec,
    /// A transaction is executed without the check that all of its commands can succeed.
    ExecUnchecked,
    /// A transaction is executed although a key has changed that the client had watched (WATCH).
    WatchIgnored,
    /// A read overtakes an earlier one of its connection that waits for a reservation.
    ReservationReadOvertaken,

    /// PUB returns an ID but does not store the message.
    LostMessage,
    /// ACK returns a count but does not delete the messages.
    LostAck,
    /// If a publisher repeats a message with the same ID, the message is stored twice.
    DedupeIgnored,
    /// An ACK of an earlier delivery is accepted, although the message has been delivered again
    /// since.
    StaleAckAccepted,
    /// A message is deleted when its lease ends, and not delivered again.
    NoRedelivery,
    /// A subscription gets further messages although its client has not answered the earlier ones
    /// in time.
    SilentClientServed,
    /// When a client answers a delivery, the leases of its later deliveries do not begin again. So
    /// they can end before the client begins with these messages.
    LeasesNotRestarted,
    /// Messages that were lost on their way to a subscriber still count against its PREFETCH, so it
    /// gets no further ones.
    LostPushesCounted,
    /// A message that was lost on its way stays leased while the subscriber extends an earlier one.
    LostPushStaysLeased,
    /// After a fault, a subscriber loses the messages that wait behind the one that it extends.
    ArrivedPushReturned,
    /// A message with a key is delivered while a consumer still processes an earlier message with
    /// the same key.
    KeyOrderIgnored,
    /// A message reaches only the first consumer group of its topic.
    GroupOverlooked,
    /// A message with a UNIQUE text is delivered while a consumer still processes an earlier
    /// message with the same text.
    UniqueOverlaps,
    /// A key does not lose its turn when one of its messages is delivered.
    TurnsIgnored,
    /// If a consumer returns the only message of a key, this key is next, although others wait.
    ReturnedKeyGoesFirst,
    /// The option PRIORITY of PUB has no effect.
    PriorityIgnored,
    /// If KEYLIMIT is above 1, consumers get one more message of a key.
    KeyLimitExceeded,
    /// NACK KEEP counts as a failure.
    KeepCountsAsFailure,
    /// The end of a lease does not count as a failure.
    ExpiryIsNoFailure,
    /// A node delivers queue messages that it has read from a file, without comparing their
    /// checksums.
    PayloadsUnchecked,
    /// REDRIVE replies before it has moved all dead letters, so a later QDEL deletes the others.
    RedriveRepliesFirst,
    /// GROUPDEL replies while the messages that only its group needed still count.
    GroupDelRepliesFirst,
    /// PURGE and QDEL do not wait for a REDRIVE in progress, and delete its dead letters.
    DeletionOvertakesRedrive,
    /// QREMOVE counts a leased job, but leaves it to its consumer.
    RemovedJobCommits,
    /// QRETRY deletes a dead letter instead of returning it.
    RetriedJobLost,
    /// A dead letter stays after it was returned, so it can be returned again.
    RetriedJobDoubled,
    /// A new leader does not know the deliveries that count toward QSET RATE.
    RateLostWithLeader,
    /// A new leader delivers the messages of paused groups.
    PauseLostWithLeader,
    /// A group gets one message more than QSET MAXLEASED permits.
    MaxLeasedExceeded,
    /// A transaction with QSTEP commits although the job has this step.
    StepCommitsTwice,
    /// A delivery that QWAIT has ended can still acknowledge its job.
    AckAfterWait,
    /// A signal is dropped unless the job waits for it already.
    EarlySignalLost,
    /// A signal does not wake the job that waits for it.
    SignalWakesNoJob,
    /// Each QWAIT for a signal begins its time anew.
    EachWaitMovesDeadline,
    /// A repeated PUB with PARENT stores a second child.
    ChildSpawnedTwice,
    /// The end of the last child does not wake its parent.
    ChildWakesNoParent,
    /// The entry of a child stays open if the child is removed.
    RemovedChildUnreported,
    /// A dead letter returns without its entries.
    DeadLetterLosesSteps,
    /// A job keeps its failures although it has made progress.
    ProgressKeepsFailures,
    /// The entries of a job stay when it is gone.
    EntriesOutliveJob,
    /// Tenants share the deliveries of a group, and not its handlers.
    TenantLeasesIgnored,
    /// Among equal tenants, the one with the oldest message is always served first.
    TenantTurnsIgnored,
    /// A tenant gets one message more than its MAXLEASED permits.
    TenantMaxLeasedExceeded,
    /// A tenant's rate forgets its deliveries when the tenant has no more messages.
    IdleTenantForgetsRate,
    /// A new leader does not know the pauses and the recent deliveries of tenants.
    TenantLimitsLostWithLeader,
    /// At the end of the window of a tenant's rate, a waiting consumer gets nothing.
    TenantRateWakesNobody,
    /// The messages of all tenants count for the MAXLEN of each.
    TenantsShareMaxLen,
    /// New default limits do not reach the tenants that have messages.
    TenantDefaultsNotApplied,
    /// A dead letter returns without its tenant.
    DeadLetterLosesTenant,
    /// A message with a UNIQUE text waits for an earlier one that PURGE has deleted.
    PurgedUniqueAwaited,
    /// A message expires with the TTL of its first PUB, although a later one has asked for more.
    FirstTtlWins,
    /// The end of a node's session counts as a failure of the messages that its clients have.
    SessionEndIsFailure,
    /// A connection gets several suspects at a time.
    SuspectsShareConnection,
    /// A suspect holds back other messages for as long as its handler runs.
    SuspectHoldsForever,
    /// A crash excuses a job only for the jobs that its worker got after it.
    EarlierJobsNotSuspected,
    /// An isolated job goes to a worker that still has other jobs.
    IsolatedJoinsOthers,
    /// An isolated job waits for an idle worker, but busy ones go on getting other jobs.
    BusyWorkerNeverReserved,
    /// MAXCRASHES counts only the crashes that are failures of the job.
    OnlyBlamedCrashesCount,
    /// A job of a consumer with ISOLATE dies of a crash although it was not declared ALONE.
    SharedCrashKills,
    /// EXTEND SHARED does not take ALONE back.
    SharedIgnored,
    /// MAXCRASHES has no default.
    CrashesUnlimitedByDefault,
    /// A job that was returned after it has run alone keeps its crashes.
    SurvivorStaysSuspect,
    /// Each NACK KEEP of a job that has run alone clears its crashes.
    PostponingAlwaysClears,
    /// The end of a worker counts against its jobs although it has announced its stop.
    AnnouncedStopCounts,
    /// A group whose jobs only crash delivers them at full speed.
    CrashingGroupNotSlowed,
    /// The pause of such a group passes while its only worker restarts.
    CrashPauseBeginsEarly,
    /// Such a group stays slow although a job has succeeded.
    AckKeepsCrashStreak,
    /// A NACK without options has no delay after any failure.
    PlainNackNeverWaits,
    /// The end of a connection does not end its QSERVE.
    ClosedWorkerStays,
    /// DEADTTL counts from the PUB of a job.
    DeadTtlCountsFromPub,
    /// DEADTTL removes a child whose parent exists.
    DeadChildExpires,
    /// A dead letter that had to stay at the end of its DEADTTL stays for ever.
    KeptDeadLetterForgotten,
    /// Every deadline waits until all older ones have taken effect.
    TimersWaitForCrowd,
    /// A LOCK that is sent again searches the whole queue of its lock for a deadlock.
    RepeatedWaitSearchesQueue,
    /// CANCEL ends the wait of the next request of the connection.
    CancelMissesRequest,
    /// A waiting request of a client session gets no reply after it has arrived on another
    /// connection too.
    DisplacedAttemptUnanswered,
    /// After a refusal, only those commands fail too that have reached the router already.
    RefusalEndsAtRouter,

    /// DEL also deletes the keys of the same name in other databases.
    DeleteCrossesDatabases,
    /// SET deletes the keys of the same name in other databases.
    OverwriteCrossesDatabases,
    /// When a key expires, so do the keys of the same name in other databases.
    ExpiryCrossesDatabases,
    /// When a key is evicted, so are the keys of the same name in other databases.
    EvictionCrossesDatabases,
    /// RENAMENX and MOVE replace an existing key.
    MoveOverwrites,
    /// HDEL deletes all fields.
    FieldDeleteTakesHash,
    /// FLUSHALL and SCRIPT FLUSH each delete both keys and scripts.
    FlushesConfused,
    /// The end of a client session also deletes the stored replies of the newest one.
    SessionEndTakesOtherReplies,
    /// A script is removed although all scripts just fit.
    ScriptEvictedEarly,
    /// When a client confirms a reply, all its stored replies are deleted.
    UnconfirmedRepliesDeleted,
    /// A long reply is not stored although there is room for it.
    LongRepliesDropped,
    /// ACL DELUSER deletes all users.
    UserDeleteTakesAll,
    /// UNLOCK removes a further holder.
    UnlockTakesNextHolder,
    /// LOCKFORCE also removes a holder of another lock.
    ForceTakesNextLock,
    /// The end of a lock's lease removes a further holder.
    LeaseEndTakesNextHolder,
    /// The end of a connection also releases a lock of another owner.
    DisconnectTakesNextHolder,
    /// A topic without the default group drops messages, although it has other groups.
    PubNeedsDefaultGroup,
    /// When a message expires, so does the next one.
    TtlTakesNextMessage,
    /// QREMOVE also deletes the next message.
    RemoveTakesNextMessage,
    /// ACK settles a message in all groups.
    AckCrossesGroups,
    /// A reason is cut although there is room for it.
    ReasonCutEarly,
    /// GROUPDEL deletes the messages of all groups.
    GroupDelPurgesTopic,
    /// PURGE and QDEL also delete the topic's dead letters.
    PurgeTakesDeadLetters,
    /// A message loses its headers when it becomes a dead letter.
    MoveDropsHeaders,
    /// A PUB is a duplicate if its ID or UNIQUE text only begins like an earlier one.
    SimilarIsDuplicate,
    /// When one publisher ID ends, the topic forgets all of them.
    DedupWindowEndsForAll,
    /// An empty topic is removed although it has settings.
    IdleTopicLosesSettings,
    /// A restore drops the messages that consumers had.
    RestoreDropsLeasedMessages,
    /// Salvage skips the commands of the last entry.
    SalvageSkipsEntry,

    /// A refused strict transaction keeps its earlier changes of keys.
    StrictNotUndone,
    /// A strict transaction is refused if a condition such as NX does not hold.
    StrictRefusesConditions,
    /// QREMOVE FORGET frees no publisher ID.
    ForgetIgnored,
    /// QREMOVE frees publisher IDs without FORGET.
    RemoveAlwaysForgets,
    /// PUB FULL says that a duplicate was stored.
    DuplicateHidden,
    /// Despite ONEXPIRY DEAD, a job that is returned after its TTL is dropped.
    ReturnedExpiredJobDropped,
    /// Keys are evicted for a full node however much memory it lacks.
    FutileEviction,
    /// A replica that has dropped its state takes entries, and asks no leader for a snapshot.
    DroppedStateTakesEntries,
    /// A node that catches up reports the memory that its load takes.
    CatchUpReportsMemory,
    /// No key is evicted for a full node, although that would end its shortage.
    EvictionWithheld,
    /// A full node refuses the transaction that completes a job with a result.
    FullNodeRefusesResults,
    /// Such transactions may use the whole reserve of a node.
    ResultsExhaustReserve,
    /// A node that has not learned the cluster's level tells a library that it is too low.
    LevelAssumed,
    /// A leader evicts by its own settings, although another member protects the database.
    OwnEvictionSettingsUsed,

    /// When a suspect stops holding back other jobs, the waiting consumer is not served.
    SuspectWakesNobody,
    /// When the wait of a LOCK ends, the requests behind it do not get the lock.
    EndedWaitBlocksLock,
    /// The leases and waits of locks end only when the leader writes an entry for another reason.
    LockDeadlinesOverlooked,
    /// A full node refuses FETCH and SUB.
    FullNodeRefusesWorkers,
    /// A full node refuses the locks that handlers need.
    FullNodeRefusesLocks,
    /// Near the limit of memory, jobs are delivered as usual, so new ones take all room.
    JobsNeverHeld,
    /// The oldest jobs may use no more of the reserve than all others.
    ReserveSharedByAllJobs,
    /// No new job begins near the limit, although it would send a signal for which others wait.
    NewJobsAlwaysHeld,
    /// A node that is short of room drops old events.
    EventsGiveWay,
    /// A topic with a history takes new jobs until a node is full.
    HistoryFillsNode,
    /// A history refuses the results, children and follow-up jobs of queued jobs like new jobs.
    HistoryRefusesQueuedJobs,
    /// The jobs of other topics wait for a job that needs more than the whole reserve.
    StuckJobStopsOthers,
    /// FLUSHDB and FLUSHALL delete the results, progress and schedules of existing topics.
    FlushTakesResults,
    /// SET with PXAT gets an error.
    UnixDeadlineRefused,

    /// On a node without a replica, a waiting request gets an error when its leader changes.
    WaitEndsWithLeader,
    /// A node never asks whether a request still waits, although its reply may have been lost.
    WaitsNeverChecked,
    /// A waiting request stays in its shard after its client has got an error.
    FailedWaitKept,
    /// A withdrawal takes a lock or a job although its client has asked for it again.
    RepeatedWaitWithdrawn,
    /// A leader with a stalled disk hands over although its successor needs a stalled disk too.
    StalledLeaderAlwaysResigns,
    /// Leadership returns to a disk after each of its stalls.
    StallsForgotten,
    /// The first session of a node in a shard must commit within the time for finding a leader.
    FirstSessionRushed,
    /// A returning node with a full disk takes the others for full until they have reported.
    ReportsNotAwaited,

    /// A snapshot does not load if a stored reply has outlasted its client session.
    OrphanedReplyRefused,
    /// The hash of a long value lacks the zeros with which SETRANGE fills a gap.
    GapNotHashed,
    /// A large hash becomes a tree at level 3, so its digest differs from that of release 0.3.0.
    TreeBelowItsLevel,
    /// GROUPADD FROM START misses a message that another group settles before it is copied.
    BackfillMissesSettled,
    /// A shard ignores the report that a client has left, so its session never ends.
    DepartedClientKept,
    /// A leader under load rejects the renewal of a node's session like any other request.
    RenewalRefusedUnderLoad,
    /// A full node delivers its whole backlog to workers whose jobs all fail.
    FailuresExhaustReserve,
    /// After such failures, a group still gets single jobs when they succeed again.
    SlowdownNeverEnds,
    /// A crash never counts against a suspect while another one lingers on its connection.
    SuspectAlwaysExcused,
    /// QSTEPS with KNOWN leaves out the closed entries although a retry has changed one of them.
    ChangedEntrySkipped,
    /// QSTEPS and QSIGNAL reach a dead letter in a topic to which their user has no right.
    DeadStepsUnprotected,
    /// A transaction checks each command on a job as if the commands before it had no effect.
    ChecksIgnoreEarlierCommands,
    /// A lease or a step in one group keeps a message from expiring in the others.
    GroupsShareTtl,
    /// QRETRY with GROUP also ends the delay of a job in the other groups.
    RetryIgnoresGroup,

    /// PUBLISH sends its message before the earlier writes of its connection are committed.
    PublishOvertakesWrites,
    /// A live message that continues in a later turn goes to the subscribers of its channel again.
    InterruptedMessageRepeated,

    /// Before a write, one of the nodes that cache the key gets no invalidation.
    MissedInvalidation,
    /// A node acknowledges an invalidation but continues to serve the cached value.
    InvalidatedLineKept,
    /// A node can renew a cache lease that has already expired at the shard's leader.
    ExpiredLeaseRenewed,
    /// A node caches a value that arrives after a newer invalidation of the same key.
    OvertakenFillKept,
    /// The node through which a client writes a key continues to serve the old value from its
    /// cache.
    WriterLineKept,
    /// While a write of a key is in progress, a node can cache the old value.
    CachedDuringWrite,
    /// The renewal of a cache lease counts as the answer to the invalidations on their way.
    RenewalAnswersInvalidation,
    /// A write does not wait for an invalidation of its key that was sent before.
    EarlierInvalidationIgnored,
    /// A shard's leader grants cache leases that end later than its own leader lease.
    LeaseBeyondHome,
    /// A node confirms notifications of writes, but does not pass them on to its clients with
    /// CLIENT TRACKING.
    WriteNoticeMissed,
    /// GETV FILL asks every client that misses a key to compute its value, not only the first one.
    AllClientsFill,
    /// A DEL leaves the ticket of a fill valid.
    TicketSurvivesDelete,
    /// A ticket is valid although a write of its key was in progress when it was issued.
    TicketOvertakesWrite,
    /// GETV AFTER continues to wait when its key expires.
    ExpiryWakesNoReader,
    /// LOCKINFO AFTER continues to wait when a holder leaves.
    ReleaseWakesNoReader,
    /// QGET WAIT continues to wait when its job is settled.
    SettlementWakesNoCaller,
    /// QGET WAIT continues to wait when its topic is purged, or its group is deleted.
    PurgeWakesNoCaller,
    /// QGET WAIT ends when the job dies in one group, although another one can still run it.
    FirstDeathEndsWait,
    /// The consumer of a removed job is not told.
    RemovalUnreported,
    /// The delay of NACK BACKOFF grows with the attempts instead of the failures.
    BackoffCountsAttempts,

    /// The name of a job ends when the job becomes a dead letter.
    NameEndsWithDeath,
    /// The name of a job stays for ever.
    NameNeverEnds,
    /// A job that expires leaves no event.
    ExpiryAddsNoEvent,
    /// An ACK leaves two events.
    AckAddsTwoEvents,
    /// A full history drops two events for each new one.
    FullHistoryDropsTwo,
    /// An event stays however old it is.
    EventsNeverAge,
    /// QRETRY CHILDREN also forgets the children that are done, so they run again.
    RetryRepeatsFinishedChild,
    /// The option CHILDREN does not reach the children of children.
    GrandchildrenOverlooked,
    /// QREMOVE CHILDREN also removes dead letters.
    RemovalTakesDeadChildren,
    /// The time of a job's key begins when the job becomes a dead letter.
    JobKeyEndsWithDeath,
    /// The key of a job stays for ever.
    JobKeyNeverEnds,
    /// A name or ID of an earlier level is lost when its text is replaced by its hash.
    MigrationLosesName,
    /// QFORGET also frees the names that are younger than its option OLDER.
    ForgetTakesYoungNames,
    /// An event lacks the result that its ACK has asked it to keep.
    EventLosesResult,
    /// An ACK with ATLEAST takes effect although its event expires earlier.
    ShortHistoryTakesResult,
    /// A message of an inbox stays unread after its job has received it.
    MessageReceivedTwice,
    /// A job receives the unread messages in the order of their IDs, not of their arrival.
    InboxOutOfOrder,
    /// A receive that times out uses up the message that came after its deadline.
    TimeoutSkipsMessage,
    /// A job goes on waiting for its inbox although a message has arrived.
    MessageWakesNoJob,
    /// The unread messages of a completed job are deleted.
    UnreadMessagesLost,
    /// A message that a transaction sends after the end of its job is dropped.
    LateMessageLost,
    /// REDRIVE makes a job of the dead letter with unread messages.
    UnreadLetterRedriven,
    /// REDRIVE runs an abandoned child again once its parent is gone.
    AbandonmentEndsWithParent,
    /// REDRIVE leaves each child whose parent is gone, also one that nobody has joined.
    RedriveSkipsAllOrphans,
    /// The name of a finished job makes the PUB of another tenant a duplicate.
    EndedNameLosesTenant,
    /// In a transaction, a PUB can be a duplicate of another tenant's job.
    TransactionMixesTenants,
    /// A closed inbox accepts a new message.
    ClosedInboxAccepts,
    /// CLOSE closes an inbox that has a message from after the deadline of the receive.
    CloseSkipsLateMessage,
    /// A job refuses a message that fits, to keep room for receives and a close.
    SendReservesReceives,
    /// A job at its limits can neither receive its unread messages nor close its inbox.
    FullJobCannotReceive,
    /// QREOPEN discards a message although the job has stored a step since.
    ReopenIgnoresLaterSteps,
    /// After QREOPEN, the delivery that has got the discarded message can still store a step.
    ReopenKeepsDelivery,
    /// A node serves the key of a job from its cache after the key has expired.
    BoundKeyCachedForever,
    /// The keys of ended jobs stay while their room is needed.
    SpareKeysKept,
    /// A learner that does not fit takes its snapshot, although the shard does not need it.
    SmallLearnerLimits,
    /// The bucket of a rate limit is empty after half of its time.
    BucketEmptiesEarly,
    /// A leader refuses a repeated RATELIMIT without looking for its stored reply.
    RepeatedCallRefused,
    /// A repeated write that changes nothing is answered without a log entry.
    RepeatedWriteUnlogged,
    /// A write is answered without a log entry before the earlier ones of its connection.
    UnloggedWriteOvertakes,
    /// A node repeats a write that is not in the log, although a later one of its pipeline is.
    PassedWriteResent,
    /// A leader sometimes refuses a free lock without a log entry.
    FreeLockRefused,
    /// A write wakes no GETPREFIX that waits.
    PrefixWakesNoReader,
    /// The changes of a prefix lack the deleted keys.
    PrefixOmitsDeletions,
    /// A learner that its shard needs limits the writes, although it can never hold the data.
    NeededLearnerLimits,
    /// A message file stays as long as any of its messages.
    DeletedMessagesKept,
    /// A leader delays its snapshot for a stopped follower until its own disk is full.
    FollowerFillsLeader,
    /// A learner takes a replica that leaves no memory for its buffers.
    LearnerForgetsBuffers,
    /// A peak of buffers on a full node stops all locks.
    PeakRefusesLocks,
    /// A growing number of locks may use as much of the reserve as a steady number.
    LocksExhaustReserve,
    /// Jobs go to the consumers on a node that the leader does not reach.
    UnreachedNodeServed,
    /// The consumers of a node that is back get no jobs.
    UnreachedForever,
    /// After the restart of a node, its former locks end at once only in shard 0.
    FormerSessionsKept,

    // The following bugs are in the simulator's copy of the server's code for CLIENT TRACKING.
    /// A node drops a key from its cache, but sends no invalidation to its clients, which may still
    /// cache the value.
    InvalidationPushMissed,
    /// After a reply with an outdated value, a node sends no invalidation. So the client may keep
    /// this value in its cache.
    CachedReplyUnchecked,
    /// A client with NOLOOP gets no invalidation for its own write, although the reply does not
    /// prove that the write took effect. So the client may cache a value that was never stored.
    OwnWriteAssumedDone,
}
