//! Random commands that write, on few names and with short times, so that they meet each other.

use quorate_harness::rng::Rng;
use quorate_protocol::reply::Reply;

/// In a command, each of these words is replaced by one of its values. `[…]` is left out in half of
/// the commands.
const WORDS: [(&str, &[&str]); 13] = [
    ("$key", &["a", "b", "c", "d"]),
    ("$hash", &["h", "h", "i", "a"]),
    ("$value", &["1", "-7", "2.5", "text", "9223372036854775807"]),
    ("$small", &["0", "1", "2", "5"]),
    ("$count", &["1", "2", "3"]),
    ("$ms", &["1", "10", "60", "500", "100000"]),
    ("$period", &["100ms", "1s", "1h"]),
    ("$date", &["1000", "4102444800"]),
    ("$only", &["NX", "XX", "GT", "LT"]),
    ("$owner", &["ann", "bo", "cy"]),
    ("$tenant", &["acme", "zeta"]),
    ("$lock", &["l1", "l2", "l3"]),
    ("$topic", &["t", "t", "t", "u", "t.dlq"]),
];

const KEY_WRITES: &[&str] = &[
    "SET $key $value[ NX][ PX $ms][ GET]",
    "SET $key $value XX[ KEEPTTL]",
    "SET $key $value IFVER $small[ EXAT $date]",
    "SET $key $value FENCE $token",
    "SET $key $value IFEQ $value[ GET]",
    "SET $key $value IFNE $value",
    "SETEX $key $count $value",
    "PSETEX $key $ms $value",
    "SETNX $key $value",
    "GETSET $key $value",
    "MSET $key $value $key $value",
    "MSETNX $key $value[ $key $value]",
    "APPEND $key $value",
    "SETRANGE $key $small $value",
    "SETBIT $key $ms 1",
    "INCR $key",
    "DECR $key",
    "INCRBY $key $small",
    "DECRBY $key $count",
    "INCRBYFLOAT $key 0.1",
    "INCRBYFLOAT $key 1e40",
    "DEL $key[ $key]",
    "DELEX $key IFEQ $value",
    "DELEX $key IFNE $value",
    "UNLINK $key",
    "GETDEL $key",
    "GETEX $key PX $ms",
    "GETEX $key PERSIST",
    "EXPIRE $key $small[ $only]",
    "PEXPIRE $key $ms[ $only]",
    "EXPIREAT $key $date[ $only]",
    "PEXPIREAT $key $date000",
    "PERSIST $key",
    "RENAME $key $key",
    "RENAMENX $key $key",
    "COPY $key copy[ DB $small][ REPLACE]",
    "MOVE $key $count",
    "RENAME $hash $hash",
    "HSET $hash $key $value[ $key $value]",
    "HMSET $hash $key $value",
    "HSETNX $hash $key $value",
    "HDEL $hash $key[ $key]",
    "HGETDEL $hash FIELDS 2 $key $key",
    "HINCRBY $hash $key $small",
    "HINCRBYFLOAT $hash $key 0.1",
];

/// Reads are logged in a transaction with a write.
const READS: &[&str] = &[
    "GET $key",
    "GETV $key",
    "MGET $key $key",
    "GETRANGE $key $small -1",
    "STRLEN $key",
    "TYPE $key",
    "EXISTS $key $key",
    "TTL $key",
    "PTTL $key",
    "EXPIRETIME $key",
    "PEXPIRETIME $key",
    "GETBIT $key $small",
    "BITCOUNT $key[ $small -1 BIT]",
    "OBJECT ENCODING $key",
    "MEMORY USAGE $key",
    "FENCE $token",
    "HGET $hash $key",
    "HMGET $hash $key $key",
    "HEXISTS $hash $key",
    "HSTRLEN $hash $key",
    "HLEN $hash",
    "HGETALL $hash",
    "HGETV $hash",
    "HKEYS $hash",
    "HVALS $hash",
    "HSCAN $hash 0[ MATCH $key][ COUNT $count][ NOVALUES]",
    "HRANDFIELD $hash $small[ WITHVALUES]",
    "HRANDFIELD $hash[ -$count]",
];

/// The commands of locks and queues that a transaction may contain.
const QUEUEABLE: &[&str] = &[
    "LOCK $lock[ SHARED][ OWNER $owner][ TTL $ms][ NOTIFY]",
    "LOCK semaphore SLOTS $count OWNER $owner TTL $ms",
    "UNLOCK $lock[ OWNER $owner]",
    "UNLOCK $token_option",
    "RENEW $token_option[ TTL $ms]",
    "PUB $topic $value[ KEY $key][ PRIORITY $small]",
    "PUB $topic $value[ ID $key][ UNIQUE $key][ TTL $ms]",
    "PUB $topic $value NAME $key[ TTL $ms][ FULL]",
    "PUB $topic $value DELAY $ms",
    "PUB $topic $value AT $date000",
    "PUB $topic $value FENCE $token",
    "PUB $topic $value[ HEADER $key $value]",
    "PUB $topic $value TENANT $tenant[ KEY $key][ ID $key FULL]",
    "FETCH $topic[ GROUP g][ COUNT $count][ LEASE $ms][ FULL]",
    "FETCH $topic LEASE $ms DETACHED[ WORKER $owner]",
    "ACK $delivery",
    "ACK $attempt RESULT $value[ HISTORY]",
    "ACK $attempt RESULT $value HISTORY ATLEAST $ms",
    "SET $key $value PX $ms JOB $job",
    "NACK $delivery[ DELAY $ms][ KEEP]",
    "NACK $delivery DEAD[ REASON $value]",
    "NACK $delivery REASON $value",
    "NACK $delivery BACKOFF[ FULL]",
    "QSTEP $attempt $key $value",
    "QREMOVE $job[ CHILDREN][ FORGET]",
    "QREMOVE $job DEADCHILDREN",
    "QRETRY $job[ GROUP g][ CHILDREN]",
    "EXTEND $delivery LEASE $ms[ ALONE]",
    "EXTEND $delivery LEASE $ms SHARED",
];

const NOT_QUEUEABLE: &[&str] = &[
    "LOCK $lock[ SHARED][ OWNER $owner] TTL $ms WAIT $ms[ STANDBY]",
    "LOCK $lock OWNER $owner TTL $ms WAIT $ms WITHIN $token",
    "LOCK $downgrade",
    "RATELIMIT $key 3 $period[ COST $count][ BURST 5]",
    "RATELIMIT bucket $count 100s",
    "FETCH $topic[ COUNT $count] LEASE $ms FULL ISOLATE",
    "KEEPALIVE $ms $owner[ $owner]",
    "LOCKFORCE $lock",
    "FETCH $topic[ COUNT $count] BLOCK $ms LEASE $ms[ WORKER $owner]",
    "SUB $topic[ GROUP g] PREFETCH $count LEASE $ms[ FULL][ WORKER $owner]",
    "UNSUB $topic[ GROUP g]",
    "UNSUB $topic",
    "QSERVE $topic $owner $small[ GROUP g]",
    "QSET $topic LEASE $ms[ MAXDELIVER $count][ BACKOFF $ms $ms][ DEDUP $ms][ KEYLIMIT $count]",
    "QSET $topic HISTORY $count0 $ms",
    "QSET $topic HISTORY 67108864 100000",
    "QSET $topic DEDUP $ms[ HISTORY $count0 $ms] ATLEAST",
    "QFORGET $topic OLDER $ms",
    "GROUPADD $topic g[ FROM START]",
    "REDRIVE $topic",
    "QRESUME $topic",
    "QRESUME $topic TENANT $tenant",
    "QSIGNAL $job $key $value[ INBOX]",
    "QWAIT $attempt INBOX $owner TIMEOUT $ms[ CLOSE]",
    "QREOPEN $job $owner",
    "QWAIT $attempt SIGNAL $key TIMEOUT $ms",
    "QWAIT $attempt SLEEP $key $ms",
    "PUB $topic $value PARENT $attempt $key",
];

const RARE: &[&str] = &[
    "FLUSHALL",
    "FLUSHDB",
    "QPAUSE $topic",
    "QSET u RATE $count $ms",
    "QSET u MAXLEASED $count",
    "PURGE $topic",
    "QDEL $topic",
    "GROUPDEL $topic g",
    "QSET u DLQ t.dlq",
    "QSET u MAXLEN $count",
    "QSET $topic HISTORY OFF",
    "QSET $topic ONEXPIRY DEAD",
    "QSET $topic MAXCRASHES 3",
    "QSET $topic MAXCRASHES OFF",
    "QSET t.dlq DEADTTL $ms",
    "QSET t.dlq DEADTTL OFF",
    "QPAUSE $topic TENANT $tenant",
    "QSET $topic TENANT $tenant MAXLEASED $count[ MAXLEN $count][ RATE $count $ms]",
];

pub(crate) struct RandomCommands {
    pub(crate) rng: Rng,
    /// Recent grants: the lock and the token.
    tokens: Vec<(String, i64)>,
    /// Recent deliveries, as the arguments of ACK.
    deliveries: Vec<String>,
}

impl RandomCommands {
    pub(crate) fn new() -> Self {
        Self { rng: Rng::new(1, 1), tokens: vec![("l1".to_owned(), 1)], deliveries: vec!["t 1@1".to_owned()] }
    }

    pub(crate) fn next(&mut self) -> String {
        match self.rng.below(40) {
            0 => self.one_of(RARE),
            1..=8 => self.one_of(KEY_WRITES),
            9..=16 => self.one_of(NOT_QUEUEABLE),
            17..=22 => {
                let other = self.rng.pick(&[READS, QUEUEABLE]);
                let mut commands = vec![self.one_of(KEY_WRITES), self.one_of(other), self.one_of(READS)];
                commands.extend(self.rng.chance(300).then(|| "STRICT".to_owned()));
                exec(&commands)
            }
            _ => self.one_of(QUEUEABLE),
        }
    }

    fn one_of(&mut self, patterns: &[&str]) -> String {
        let mut line = String::new();
        for (at, part) in self.rng.pick(patterns).split(['[', ']']).enumerate() {
            if at % 2 == 0 || self.rng.chance(500) {
                line.push_str(part);
            }
        }
        let (lock, token) = &self.tokens[self.tokens.len() - 1 - self.rng.index(self.tokens.len().min(2))];
        let delivery =
            &self.deliveries[self.deliveries.len() - 1 - self.rng.index(self.deliveries.len().min(2))];
        line = line
            .replace("$token_option", &format!("{lock} TOKEN {token}"))
            .replace("$token", &format!("{lock} {token}"))
            .replace("$downgrade", &format!("{lock} DOWNGRADE TOKEN {token}"))
            .replace("$job", delivery.split('@').next().unwrap_or_default())
            .replace("$attempt", delivery.trim_end_matches(" GROUP g"))
            .replace("$delivery", delivery);
        for (word, values) in WORDS {
            while line.contains(word) {
                line = line.replacen(word, self.rng.pick(values), 1);
            }
        }
        line
    }

    /// Remembers the token or the deliveries of a reply, so that later commands can name them.
    pub(crate) fn learn(&mut self, line: &str, reply: &Reply) {
        let words: Vec<&str> = line.split(' ').collect();
        match (&words[..], reply) {
            (["LOCK", lock, ..], Reply::Int(token)) => self.tokens.push(((*lock).to_owned(), *token)),
            (["FETCH", topic, ..], Reply::Array(messages)) => {
                let group = if line.contains("GROUP") { " GROUP g" } else { "" };
                for message in messages {
                    if let Reply::Array(fields) = message
                        && let [Reply::Int(id), Reply::Int(attempt), _] = &fields[..]
                    {
                        self.deliveries.push(format!("{topic} {id}@{attempt}{group}"));
                    }
                }
            }
            _ => {}
        }
    }
}

/// Returns the arguments of a binary EXEC without watched keys.
pub(crate) fn exec<S: AsRef<str>>(commands: &[S]) -> String {
    let counted = |command: &S| format!(" {} {}", command.as_ref().split(' ').count(), command.as_ref());
    format!("EXEC 0{}", commands.iter().map(counted).collect::<String>())
}
