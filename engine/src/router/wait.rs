//! The reasons for which the router cannot send a request yet.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitReason {
    /// The request would acquire something for a client that has left. Its connection is closed.
    ClientLeft,
    /// The request that it names with AFTER is unanswered.
    NamedRequest,
    /// A Pub/Sub command must follow the earlier commands of its connection.
    EarlierCommands,
    /// An earlier command, such as LOCK WAIT, may wait in its shard.
    WaitingCommand,
    /// The request was behind a waiting command, and other large replies are on their way.
    LargeReplies,
    /// The node does not know whether the cluster has the feature level of the command.
    FeatureLevel,
    /// The node knows no leader, or has no link to it.
    Leader,
    /// The node has no session in the shard.
    NodeSession,
    /// SESSION RESUME needs a renewal of its client session.
    ClientRenewal,
    /// A lock command or EXEC must not pass an earlier PUBLISH.
    DelayedPublish,
    /// A lock command or EXEC follows unanswered commands to other shards.
    OtherShards,
    /// A write follows unanswered reads, or a read follows unanswered writes.
    OtherAccess,
    /// The former leader has not answered all earlier requests.
    FormerLeader,
    /// The window of the leader is full, or other connections wait for it.
    WindowFull,
}
