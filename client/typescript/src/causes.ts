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
  | "bad_syntax"
  | "fill_failed"
  | "result_not_kept";
