// Generated from the command table: QUORATE_BLESS=1 cargo test --test suites command_lists

export function names(text: string): Set<string> {
  return new Set(text.trim().split(/\s+/));
}

/** The commands that may always be sent again. */
export const READS = names(`
  BITCOUNT CACHEINFO COMMAND CONFIG DBSIZE ECHO EXISTS EXPIRETIME
  FENCE GET GETBIT GETRANGE GETV HELP HEXISTS HGET
  HGETALL HGETV HKEYS HLEN HMGET HRANDFIELD HSCAN HSTRLEN
  HVALS INFO KEYS LEADER LOCKINFO LOCKS LOCKWAITS MEMBERS
  MEMORY MGET OBJECT PEEK PEXPIRETIME PING PTTL PUBSUB
  QGET QINFO QLEASES QLIST QSTATS QSTEPS QTENANTS READY
  SCAN SHARDS SNAPSHOT STATUS STRLEN SUBSTR TIME TOUCH
  TTL TYPE`);
/** The commands that may be sent again in a client session. */
export const WRITES = names(`
  ACK APPEND COPY DECR DECRBY DEL DELEX EXPIRE
  EXPIREAT EXTEND FETCH GETDEL GETEX GETSET GROUPADD GROUPDEL
  HDEL HGETDEL HINCRBY HINCRBYFLOAT HMSET HSET HSETNX INCR
  INCRBY INCRBYFLOAT LOCKFORCE MOVE MSET MSETNX NACK PERSIST
  PEXPIRE PEXPIREAT PSETEX PUB PURGE QDEL QPAUSE QREMOVE
  QRESUME QRETRY QSET QSIGNAL QSTEP QWAIT REDRIVE RENAME
  RENAMENX RENEW SET SETBIT SETEX SETNX SETRANGE UNLINK
  UNLOCK`);
/** The writes whose first argument is a topic. */
export const TOPIC_COMMANDS = names(`
  ACK EXTEND FETCH GROUPADD GROUPDEL NACK PUB PURGE
  QDEL QPAUSE QREMOVE QRESUME QRETRY QSET QSIGNAL QSTEP
  QWAIT REDRIVE`);
/** The options without a value of the commands that can wait. */
export const FLAGS = names(`
  DETACHED DOWNGRADE FULL NOTIFY SHARED STANDBY`);
/** The options that make a command wait. */
export const WAIT_OPTIONS: Record<string, string[]> = {
  FETCH: ["BLOCK"],
  GETV: ["FILL", "WAIT"],
  HGETV: ["WAIT"],
  LOCK: ["WAIT"],
  LOCKINFO: ["WAIT"],
};
/** The writes whose keys may belong to several shards. */
export const WORDS_PER_KEY: Record<string, number> = {
  DEL: 1,
  MSET: 2,
  UNLINK: 1,
};
