// Generated from the table of causes: QUORATE_BLESS=1 cargo test --test suites error_causes

/** Why a call was refused. A later server may name further causes. */
export type Cause =
  | "topic_full"
  | "tenant_full"
  | "shard_full"
  | "memory_full"
  | "disk_full"
  | "sessions_full"
  | "too_large"
  | "stale_token"
  | "lock_not_held"
  | "delivery_ended"
  | "step_stored"
  | "command_failed"
  | "needs_level"
  | "no_leader"
  | "node_session_ended"
  | "bad_syntax";
/** The beginning of the text of an aborted transaction, with the number of its command. */
export const ABORT = /^nothing was done: (?:command (\d+)[^:]*: )?/;
/** The cause, the codes, and the beginning of the rest of the text. The first match counts. */
export const RULES: [Cause, string, RegExp][] = [
  ["tenant_full", "QFULL EXECABORT", /^the topic holds \d.* messages of the tenant /],
  ["topic_full", "QFULL EXECABORT", /^the topic holds /],
  ["topic_full", "QFULL EXECABORT", /^the topic stores /],
  ["shard_full", "QFULL", /^/],
  ["shard_full", "EXECABORT", /^this shard holds /],
  ["shard_full", "EXECABORT", /^this shard has /],
  ["shard_full", "EXECABORT", /^the keys of this shard /],
  ["memory_full", "OOM", /^/],
  ["memory_full", "EXECABORT", /^OOM /],
  ["disk_full", "BUSY", /^shard .* rejects writes: the disk of node/],
  ["stale_token", "FENCED", /^/],
  ["stale_token", "EXECABORT", /^stale token/],
  ["lock_not_held", "NOTOWNER", /^/],
  ["lock_not_held", "EXECABORT", /^the named owner does not hold the lock/],
  ["lock_not_held", "EXECABORT", /^its owner does not hold the lock/],
  ["lock_not_held", "EXECABORT", /^the lock is not held/],
  ["delivery_ended", "EXECABORT", /^the delivery /],
  ["delivery_ended", "EXECABORT", /^the lease of this delivery has ended/],
  ["step_stored", "EXECABORT", /^the job has the step /],
  ["command_failed", "EXECABORT", /^ERR /],
  ["command_failed", "EXECABORT", /^WRONGTYPE /],
  ["command_failed", "EXECABORT", /^TOOBIG /],
  ["needs_level", "ERR EXECABORT", /^this command needs feature level/],
  ["no_leader", "LOADING", /^not ready: this node reaches no leader/],
  ["no_leader", "CLUSTERDOWN", /^no leader/],
  ["no_leader", "CLUSTERDOWN", /^shard .* has no leader/],
  ["node_session_ended", "ERR", /^the session of this connection's node has ended/],
  ["sessions_full", "ERR BUSY", /^\d.* client sessions are open/],
  ["bad_syntax", "ERR EXECABORT", /^syntax error/],
  ["bad_syntax", "ERR EXECABORT", /^unknown command/],
  ["bad_syntax", "ERR EXECABORT", /^unknown opcode/],
  ["bad_syntax", "ERR EXECABORT", /^wrong number of/],
  ["bad_syntax", "ERR EXECABORT", /^.* must be a number from /],
  ["too_large", "TOOBIG", /^/],
  ["too_large", "EXECABORT", /^a transaction can have at most/],
  ["too_large", "EXECABORT", /^a message has at most/],
  ["too_large", "EXECABORT", /^a hash can have at most/],
  ["too_large", "EXECABORT", /^a job can have at most/],
  ["too_large", "EXECABORT", /^the replies would exceed/],
  ["too_large", "EXECABORT", /^the transaction would delay other clients/],
  ["too_large", "EXECABORT", /^.* bytes exceeds the limit/],
  ["too_large", "EXECABORT", /^\d.* exceed the limit/],
];
/** How a node of an earlier release refuses what a feature level adds. */
export const UNKNOWN_TO_OLD_NODES: [number, RegExp][] = [
  [3, /^unknown command 'CANCEL'/],
  [3, /^unknown command 'HDEL'/],
  [3, /^unknown command 'HGET'/],
  [3, /^unknown command 'HGETALL'/],
  [3, /^unknown command 'HGETV'/],
  [3, /^unknown command 'HINCRBY'/],
  [3, /^unknown command 'HSET'/],
  [3, /^unknown command 'QGET'/],
  [3, /^unknown command 'QPAUSE'/],
  [3, /^unknown command 'QREMOVE'/],
  [3, /^unknown command 'QRESUME'/],
  [3, /^unknown command 'QRETRY'/],
  [3, /^syntax error: unknown option 'CURSOR'; usage: PEEK/],
  [3, /^syntax error: unknown option 'FULL'; usage: FETCH/],
  [3, /^syntax error: unknown option 'FULL'; usage: SUB/],
  [3, /^syntax error: unknown option 'HEADER'.*; usage: PUB/],
  [3, /^syntax error: unknown option 'MAXLEASED'; usage: QSET/],
  [3, /^syntax error: unknown option 'RATE'; usage: QSET/],
  [3, /^syntax error: unknown option 'REASON'; usage: NACK/],
  [3, /^syntax error: unknown option 'STANDBY'; usage: LOCK/],
  [4, /^unknown command 'QSIGNAL'/],
  [4, /^unknown command 'QSTEP'/],
  [4, /^unknown command 'QSTEPS'/],
  [4, /^unknown command 'QTENANTS'/],
  [4, /^unknown command 'QWAIT'/],
  [4, /^unknown command 'STRICT'/],
  [4, /^'FORGET' is not a message id/],
  [4, /^syntax error: unknown option 'BACKOFF'; usage: NACK/],
  [4, /^syntax error: unknown option 'CONTAINS'; usage: PEEK/],
  [4, /^syntax error: unknown option 'FULL'; usage: NACK/],
  [4, /^syntax error: unknown option 'FULL'.*; usage: PUB/],
  [4, /^syntax error: unknown option 'KEY'; usage: PEEK/],
  [4, /^syntax error: unknown option 'ONEXPIRY'; usage: QSET/],
  [4, /^syntax error: unknown option 'PARENT'.*; usage: PUB/],
  [4, /^syntax error: unknown option 'RESULT'; usage: QGET/],
  [4, /^syntax error: unknown option 'TENANT'; usage: PEEK/],
  [4, /^syntax error: unknown option 'TENANT'.*; usage: PUB/],
  [4, /^syntax error: unknown option 'TENANT'; usage: QPAUSE/],
  [4, /^syntax error: unknown option 'TENANT'; usage: QRESUME/],
  [4, /^syntax error: unknown option 'TENANT'; usage: QSET/],
  [4, /^syntax error: unknown option 'WAIT'; usage: QGET/],
  [4, /^BACKOFF must be a number from \d to 2592000000, not \d{10}/],
  [4, /^DEDUP must be a number from \d to 2592000000, not \d{10}/],
  [4, /^DELAY must be a number from \d to 2592000000, not \d{10}/],
  [4, /^the time of RATE must be a number from \d to 2592000000, not \d{10}/],
  [5, /^unknown command 'QFIND'/],
  [5, /^unknown command 'QHISTORY'/],
  [5, /^'CHILDREN' is not a message id/],
  [5, /^syntax error: unknown option 'HISTORY'; usage: QSET/],
  [5, /^syntax error: unknown option 'KNOWN'; usage: QSTEPS/],
  [5, /^syntax error: unknown option 'NAME'.*; usage: PUB/],
  [5, /^syntax error: unknown option 'WORKER'; usage: FETCH/],
  [5, /^syntax error: unknown option 'WORKER'; usage: SUB/],
  [6, /^unknown command 'QFORGET'/],
  [6, /^'DEADCHILDREN' is not a message id/],
  [6, /^syntax error: unknown option 'ATLEAST'; usage: QSET/],
  [6, /^syntax error: unknown option 'HISTORY'; usage: ACK/],
  [6, /^syntax error: unknown option 'INBOX'; usage: QWAIT/],
  [6, /^syntax error: unknown option 'JOB'; usage: SET/],
  [6, /^syntax error: unknown option 'SINCE'; usage: QHISTORY/],
  [6, /^syntax error: unknown option 'UNTIL'; usage: QHISTORY/],
  [7, /^unknown command 'QREOPEN'/],
  [7, /^syntax error: unexpected argument 'CLOSE'; usage: QWAIT/],
  [7, /^syntax error: unknown option 'CLOSE'; usage: QWAIT/],
  [8, /^unknown command 'QSERVE'/],
  [8, /^unknown command 'QWORKERS'/],
  [8, /^syntax error: unknown option 'DEADTTL'; usage: QSET/],
  [8, /^syntax error: unknown option 'MAXCRASHES'; usage: QSET/],
];
