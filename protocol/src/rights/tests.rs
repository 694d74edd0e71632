//! Tests of rules and decisions. tests/processes/rights.rs tries every command on a real node.

use super::*;
use crate::command::{CATEGORIES, find_request, parse};

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn try_user(rules: &str) -> Result<User, Failure> {
    let Command::Op(Op::SetUser(op)) = parse(&words(&format!("ACL SETUSER ann {rules}")))? else { panic!() };
    let mut user = User::new(op.name);
    op.rules.iter().try_for_each(|rule| user.apply(rule)).map(|()| user)
}

fn rights(rules: &str) -> Rights {
    Rights::of(&try_user(rules).unwrap())
}

fn permit(rights: &Rights, line: &str) -> Result<Command, Denial> {
    let words = words(line);
    let (spec, args) = find_request(&words).unwrap();
    let mut command = parse(&words).unwrap();
    rights.permit(spec, args, &mut command).map(|()| command)
}

#[track_caller]
fn check(rules: &str, allowed: &str, refused: &str) {
    let rights = rights(rules);
    for (lines, expected) in [(allowed, None), (refused, Some(Code::NoPerm))] {
        for line in lines.split(',').map(str::trim) {
            assert_eq!(
                permit(&rights, line).err().map(|denial| denial.failure.code),
                expected,
                "{rules}: {line}"
            );
        }
    }
}

#[test]
fn to_write_a_key_takes_a_command_and_a_pattern() {
    for (rules, expected) in [
        ("+@all ~k", true),
        ("+incr ~k", true),
        ("+@all %R~k", false),
        ("+@all -@write ~*", false),
        ("+@read +@scripting +@lock +@queue +@transaction ~*", false),
    ] {
        assert_eq!(rights(rules).may_write(b"k"), expected, "{rules}");
    }
}

#[test]
fn a_command_that_shows_the_old_value_needs_both_rights() {
    let both = "SET k v GET, GETSET k v, GETDEL k, GETEX k PERSIST, INCR k, INCRBYFLOAT k 1, SETBIT k 0 1, \
                SET k v IFEQ a, SET k v IFNE a, DELEX k IFEQ a, GETV k FILL 5, RENAME k k2, COPY k k2, \
                LOCK k, UNLOCK k, RENEW k, LOCKFORCE k, LOCK k DOWNGRADE TOKEN 1, SET k v FENCE k 1, PUB k m FENCE k 1, \
                FETCH k, SUB k, UNSUB k, ACK k 1, NACK k 1, EXTEND k 1 LEASE 5, QSET k, PURGE k, QDEL k, \
                REDRIVE k, GROUPADD k g, GROUPDEL k g, FLUSHALL";
    let reads = "GET k, GETV k, MGET k, WATCH k, TTL k, EXISTS k, LOCKINFO k, FENCE k 1, PEEK k, QINFO k, DBSIZE, \
                 LOCKWAITS, SCAN 0, EVAL_RO s 1 k";
    let writes =
        "SET k v, SET k v NX, MSET k v, APPEND k v, SETRANGE k 0 v, DEL k, EXPIRE k 1, PERSIST k, PUB k m";
    check("+@all %R~*", reads, &format!("{writes}, {both}"));
    check("+@all %W~*", writes, &format!("{reads}, {both}"));
    check("+@all %W~* %R~*", &format!("{reads}, {writes}, {both}"), "ACL LIST");
    check(
        "+@all %R~a %W~b ~c",
        "COPY a b, RENAME c b, QSET c DLQ b, EVAL s 2 a c",
        "RENAME a b, COPY b c, QSET c DLQ a, EVAL s 1 b",
    );
}

#[test]
fn a_list_needs_a_pattern_within_the_users_names() {
    check(
        "+@all ~app:* ~one &app:* &news",
        "KEYS app:*, KEYS app:[ab]?, KEYS one, SCAN 0 MATCH app:x*, LOCKS MATCH app:*, QLIST MATCH app:*, \
         PSUBSCRIBE app:* news, PUBSUB CHANNELS app:*, CLIENT TRACKING ON BCAST PREFIX app:, CLIENT TRACKING ON",
        "KEYS *, KEYS app*, KEYS ap?:*, KEYS [a]pp:*, KEYS one*, KEYS one?, SCAN 0, LOCKS, QLIST, DBSIZE, LOCKWAITS, \
         PSUBSCRIBE app:* news*, PUBSUB CHANNELS, PUBSUB NUMPAT, CLIENT TRACKING ON BCAST, \
         CLIENT TRACKING ON BCAST PREFIX one",
    );
    check(
        "-@all +get +info ~*",
        "CLIENT TRACKING ON",
        "CLIENT TRACKING ON BCAST, CLIENT TRACKING ON BCAST PREFIX a",
    );
    check("-@all +@read -@dangerous ~*", "CLIENT TRACKING ON BCAST", "KEYS *");
    let denial = permit(&rights("+@all ~app:* %W~log:* ~one"), "SCAN 0").unwrap_err();
    assert_eq!(denial.failure.text, "User ann has no permissions to read '*'; it may use app:* one");
}

#[test]
fn the_largest_topics_need_the_right_to_read_all_names() {
    check("+@all ~app:*", "STATUS", "STATUS TOPICS");
    check("+status %R~*", "STATUS, STATUS TOPICS", "GET k");
}

#[test]
fn administration_needs_the_command_and_all_names() {
    let commands = "ACL SETUSER x, ACL DELUSER x, ACL LIST, ACL USERS, ACL GETUSER x, ACL LOG, ACL LOG RESET, \
                    MEMBER DRAIN 1, MEMBER LEAD 1, MEMBER SPREAD, SNAPSHOT, SNAPSHOT LIST, SNAPSHOT READ 0 1 0, CLIENT LIST, CLIENT KILL ID 1, \
                    CONFIG SET a b, SLOWLOG GET, SLOWLOG RESET, SNAPSHOT SAVED, SCRIPT FLUSH";
    for rules in ["+@all ~app:* &*", "+@all ~*", "+@all %R~* &*", "+@all -@admin ~* &*"] {
        check(rules, "ACL WHOAMI, ACL CAT, ACL GENPASS, CLIENT ID, SCRIPT LOAD s, STATUS", commands);
    }
    check("+@admin allkeys allchannels", commands, "GET k");
}

#[test]
fn a_monitoring_user_needs_no_channels() {
    for names in ["~*", "%R~*"] {
        let rules = format!("{names} +info +config|get +slowlog");
        check(&rules, "INFO, CONFIG GET *, SLOWLOG LEN", "SLOWLOG GET, SLOWLOG RESET, CONFIG SET a b");
    }
    check("+@all ~app:* &*", "INFO", "CONFIG GET *, SLOWLOG LEN");
}

#[test]
fn the_last_rule_about_a_command_decides() {
    check(
        "~* +@read -get",
        "MGET k, PEEK t, PING, MULTI, SESSION OPEN",
        "GET k, FETCH t, SET k v, INFO, EVAL_RO s 0",
    );
    check("~* -get +@string", "GET k", "DEL k");
    check("~* +@all -@dangerous +keys", "KEYS *, DEL k", "FLUSHDB, LOCKFORCE l, INFO");
    check("~* &* +client|LIST +acl -acl|setuser", "client list, acl list", "client kill id 1, acl SetUser x");
    check("~* +set nocommands", "PING", "SET k v");
}

#[test]
fn only_some_rules_forbid_the_commands_of_a_connection() {
    check(
        "-@all -client -acl -slowlog -auth",
        "PING, MULTI, CLIENT ID, ACL WHOAMI, SLOWLOG HELP, AUTH x",
        "INFO",
    );
    check(
        "~* &* +@all -@connection +ping",
        "PING, HELLO, SESSION OPEN, MULTI",
        "ECHO x, CLIENT ID, CLIENT LIST",
    );
    check(
        "~* &* +@connection -command|docs -select +select|0",
        "COMMAND, SELECT 0",
        "COMMAND DOCS, SELECT 1, CLIENT LIST",
    );
}

#[test]
fn the_categories_of_redis_open_no_command_of_quorate() {
    check(
        "~* &* +@fast +@slow +@blocking +@list +@stream",
        "GET k, SET k v",
        "LOCK l, FETCH t, PUB t m, SNAPSHOT",
    );
    check("~* &* +@all -@fast -@slow -@blocking", "LOCK l, FETCH t", "GETV k, SNAPSHOT, MEMBER DRAIN 1");
}

#[test]
fn owners_belong_to_a_user_without_all_names() {
    for (line, qualified) in [
        ("LOCK l OWNER x", "LOCK l OWNER ann/x"),
        ("UNLOCK l OWNER bob/x", "UNLOCK l OWNER ann/bob/x"),
        ("RENEW l OWNER x", "RENEW l OWNER ann/x"),
        ("KEEPALIVE 5 x y", "KEEPALIVE 5 ann/x ann/y"),
    ] {
        assert_eq!(permit(&rights("+@all ~l %R~*"), line).ok(), parse(&words(qualified)).ok());
        assert_eq!(permit(&rights("+@all ~*"), line).ok(), parse(&words(line)).ok());
    }
    let with_owner = TABLE.iter().filter(|spec| spec.syntax.to_lowercase().contains("owner"));
    assert_eq!(
        with_owner.map(|spec| spec.name).collect::<Vec<_>>(),
        ["KEEPALIVE", "LOCK", "RENEW", "UNLOCK"]
    );
    let long = format!("LOCK l OWNER {}", "x".repeat(NAME_MAX - 3));
    assert_eq!(permit(&rights("+@all ~l"), &long).unwrap_err().failure.code, Code::TooBig);
}

#[test]
fn only_a_lost_right_counts_as_a_loss() {
    let old = rights("+@read ~a:* %R~b &c:*");
    for new in ["+@all ~* &*", "+@read +set %R~a* %W~a:* ~b &c*"] {
        assert!(rights(new).include(&old), "{new}");
    }
    for new in ["+@read -get ~* &*", "+@read %R~* &*", "+@read ~a:x* ~b &*", "+@read ~* &c:"] {
        assert!(!rights(new).include(&old), "{new}");
    }
    assert!(!rights("+client -client|kill").include(&rights("+client")));
}

#[test]
fn the_line_of_a_user_creates_an_equal_user() {
    let user = try_user("on >0123456789abcdef %R~a* %W~a* %w~b &c +get +@all -@admin +Client|List -set -SET")
        .unwrap();
    let hash = "9f9f5111f7b27a781f1f1ddde5ebc2dd2b796bfc7365c9c28b548e564176929f";
    assert_eq!(user.line(), format!("user ann on #{hash} ~a* %W~b &c +@all -@admin +client|list -set"));
    assert_eq!(try_user(user.line().strip_prefix("user ann ").unwrap()), Ok(user));
    assert_eq!(try_user("on ~* +get reset").unwrap().line(), "user ann off resetchannels -@all");
}

#[test]
fn wrong_rules_are_refused_without_showing_a_password() {
    for (rules, expected) in [
        ("on >tiny-secret", "modifier 2: a password must have 16"),
        ("my-long-secret-password", "a password needs > before it"),
        ("sanitize-payload +My-secret", "modifier 2: unknown command"),
        ("<my-long-secret-password", "does not have the password"),
        ("#secret", "64 hexadecimal digits"),
        ("nopass", "nopass is not allowed"),
        ("~a*b", "a prefix followed by *"),
        ("~", "a prefix followed by *"),
        ("%X~a", "write %R~pattern"),
        ("%", "write %R~pattern"),
        ("+@hsah", "ACL CAT lists"),
        ("+client|nothing", "unknown command"),
        ("-session", "every user may"),
        ("(+get", "selectors"),
    ] {
        let text = try_user(rules).unwrap_err().text;
        assert!(text.contains(expected) && !text.contains("secret"), "{rules}: {text}");
    }
    let patterns: Vec<String> = (0..65).map(|n| format!("~{n}")).collect();
    assert_eq!(try_user(&patterns.join(" ")).unwrap_err().code, Code::TooBig);
    for rest in [
        "SETUSER root",
        "SETUSER a/b",
        "SETUSER é",
        "SETUSER >secret",
        "DELUSER x <secret",
        ">secret",
        "GETUSER x secret",
    ] {
        let text = parse(&words(&format!("ACL {rest}"))).unwrap_err().text;
        assert!(rest.ends_with("root") || !text.to_lowercase().contains("secret"), "{text}");
    }
}

#[test]
fn each_category_and_subcommand_exists() {
    assert!(CATEGORIES.iter().all(|name| Verb::all().any(|verb| verb.is_covered_by(&format!("@{name}")))));
    for verb in Verb::all().filter(|verb| verb.spec.name != "SELECT") {
        assert!(verb.spec.syntax.contains(verb.subcommand.unwrap_or_default()), "{}", verb.name());
    }
}

#[test]
fn a_client_reads_its_patterns_from_the_refusal_of_a_list() {
    let offered = |rules: &str| {
        let denial = permit(&rights(rules), "QSTATS").unwrap_err();
        offered_patterns(&denial.failure).map(|(patterns, more)| (patterns.join(" "), more))
    };
    assert_eq!(offered("+@all ~a!* ~a ~a* ~é'; %W~w*"), Some(("a* é';".to_owned(), false)));
    assert_eq!(offered("+@all ~a ~and ~others"), Some(("a and others".to_owned(), false)));
    assert_eq!(offered("+@all ~1 ~2 ~3 ~4 ~5 ~6 ~7 ~8 ~9"), Some(("1 2 3 4 5 6 7 8".to_owned(), true)));
    assert_eq!([offered("+@all"), offered("~a*")], [None, None]);
}
