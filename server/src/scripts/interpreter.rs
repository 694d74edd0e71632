//! Runs scripts with Luau. There is one interpreter, and `prelude.lua` defines what scripts see.
//!
//! Invariants:
//! - A script cannot leave anything behind for later scripts: the global variables are cleared
//!   before each run, and all other tables that scripts share are read-only.
//! - The memory and the work of a script are limited (`work_limit.rs`), because other scripts wait
//!   for it.
//! - The interpreter loads only bytecode that it has compiled itself.

use std::cell::{OnceCell, RefCell};
use std::num::NonZeroUsize;
use std::rc::Rc;

use bytes::Bytes;
use lru::LruCache;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::state::{GcIncParams, GcMode};
use mlua::{AppDataRefMut, Error, Function, IntoLua, Lua, LuaOptions, LuaString, StdLib, Table, Value};
use quorate_protocol::command::{Eval, REDIS_VERSION, find};
use quorate_protocol::database::split;
use quorate_protocol::reply::{Code, Reply};

use super::json;
use super::key_copy::KeyCopy;
use super::library::sha_of;
use super::random::Random;
use super::reply::ScriptReply;
use super::source::Source;
use super::stack::{self, Slot};
use super::values::{self, LUA_DIGITS};
use super::work_limit::{self, Work};
use crate::memory;

/// The steps for catching the error of one of the node's functions. Each such error has some KiB
/// that the memory limit of Lua does not count, so this limits their sum.
const CAUGHT_ERROR_STEPS: u64 = 2500;
/// The memory of an interpreter, in bytes.
const MEMORY_MAX: usize = 64 << 20;
/// A script gets this much even on a full node, so that it can still release a lock.
const MEMORY_MIN: usize = 1 << 20;
/// The error of a script that exceeds its memory.
const OUT_OF_MEMORY: &str = "the script needs too much memory; divide its work";
/// An interpreter that still uses more than this number of bytes after a script is replaced.
const IDLE_MEMORY_MAX: usize = 4 << 20;
/// With smaller steps, the garbage collector falls behind a script that creates long strings.
const COLLECTOR_STEP_KIB: i32 = 1024;
/// The interpreter keeps the bytecode of this number of scripts.
const COMPILED_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
/// Shorter bytecode stays loaded. All of it together remains below `IDLE_MEMORY_MAX`.
const LOADED_BYTES_MAX: usize = 8 << 10;
/// A command counts as this number of steps.
const COMMAND_STEPS: u64 = 100;
/// The text of an error is cut at this length.
const ERROR_BYTES_MAX: usize = 4 << 10;
/// Optimizations would cost more time than they save, and their own work has no limit.
const COMPILER: Compiler = Compiler::new().set_optimization_level(0);

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// The state of the script that runs now.
struct Running {
    copy: KeyCopy,
    random: Random,
    /// True after `redis.setresp(3)`.
    is_resp3: bool,
}

struct Compiled {
    bytecode: Vec<u8>,
    /// Empty before the first run, and for long bytecode.
    loaded: OnceCell<Function>,
}

struct Interpreter {
    lua: Lua,
    /// The global variables of all scripts.
    globals: Table,
    /// The function of the prelude that runs a script.
    run: Function,
    /// The bytecode of recent scripts, by their texts.
    compiled: LruCache<Bytes, Rc<Compiled>>,
}

/// Runs a script on a copy of its keys. Returns its reply or its error, the copy with the changes,
/// and the work of the run.
pub(super) fn run(
    text: &[u8],
    eval: &Eval,
    copy: KeyCopy,
    random: Random,
) -> Result<(ScriptReply, KeyCopy, Work), Reply> {
    with_interpreter(|interpreter| {
        let compiled = interpreter.compile(text)?;
        let copy = if eval.read_only { copy.read_only() } else { copy };
        interpreter.lua.set_app_data(Running { copy, random, is_resp3: false });
        // The reply and the changed keys are copies of what Lua holds, so it gets half of the room.
        let room = (memory::room_bytes() / 2).max(MEMORY_MIN);
        let limit = MEMORY_MAX.min(interpreter.lua.used_memory().saturating_add(room));
        interpreter.lua.set_memory_limit(limit)?;
        let (reply, work) = work_limit::limited(|| interpreter.run(&compiled, eval));
        let running: Running = interpreter.lua.remove_app_data().expect("it was set above");
        let failure = |error| {
            if limit < MEMORY_MAX && error_text(&error).contains(OUT_OF_MEMORY) {
                let text = "this node has too little memory for the script; delete data, or use another node";
                return Reply::error(Code::Oom, text);
            }
            error_reply(&error)
        };
        Ok((reply.unwrap_or_else(|error| ScriptReply::Plain(failure(error))), running.copy, work))
    })
}

/// Returns an error if the text is no Lua program.
pub(super) fn check_syntax(text: &[u8]) -> Result<(), Reply> {
    with_interpreter(|interpreter| interpreter.compile(text).map(drop))
}

fn with_interpreter<T>(call: impl FnOnce(&mut Interpreter) -> Result<T, Error>) -> Result<T, Reply> {
    let result = INTERPRETER.take().map_or_else(Interpreter::new, Ok).and_then(|mut interpreter| {
        let result = call(&mut interpreter);
        if interpreter.lua.used_memory() <= IDLE_MEMORY_MAX {
            INTERPRETER.set(Some(interpreter));
        }
        result
    });
    result.map_err(|error| error_reply(&error))
}

impl Interpreter {
    fn new() -> Result<Self, Error> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::BIT;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        lua.set_memory_limit(MEMORY_MAX)?;
        lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().step_size(COLLECTOR_STEP_KIB)));
        let prelude = lua.load(include_str!("prelude.lua")).set_name("@prelude").set_compiler(COMPILER);
        let (run, globals) = prelude.call(node_functions(&lua)?)?;
        work_limit::install(&lua)?;
        Ok(Self { lua, globals, run, compiled: LruCache::new(COMPILED_MAX) })
    }

    fn compile(&mut self, text: &[u8]) -> Result<Rc<Compiled>, Error> {
        if let Some(compiled) = self.compiled.get(text) {
            return Ok(Rc::clone(compiled));
        }
        let bytecode = COMPILER.compile(Source::new(text).to_luau())?;
        let compiled = Rc::new(Compiled { bytecode, loaded: OnceCell::new() });
        self.compiled.put(Bytes::copy_from_slice(text), Rc::clone(&compiled));
        Ok(compiled)
    }

    fn load(&self, compiled: &Compiled) -> Result<Function, Error> {
        if let Some(script) = compiled.loaded.get() {
            return Ok(script.clone());
        }
        let chunk =
            self.lua.load(&compiled.bytecode[..]).set_name("@user_script").set_mode(ChunkMode::Binary);
        let script = chunk.set_environment(self.globals.clone()).into_function()?;
        if compiled.bytecode.len() <= LOADED_BYTES_MAX {
            compiled.loaded.get_or_init(|| script.clone());
        }
        Ok(script)
    }

    fn run(&self, compiled: &Compiled, eval: &Eval) -> Result<ScriptReply, Error> {
        let keys = self.strings(eval.keys.iter().map(|key| split(key).1))?;
        let args = self.strings(eval.args.iter().map(|arg| &arg[..]))?;
        let (is_complete, value): (bool, Value) = self.run.call((self.load(compiled)?, keys, args))?;
        let is_resp3 = running(&self.lua)?.is_resp3;
        match value {
            _ if is_complete => values::to_reply(&value, is_resp3),
            Value::Table(_) => match values::to_reply(&value, is_resp3)? {
                error @ ScriptReply::Plain(Reply::Error(_)) => Ok(error),
                _ => Err(Error::runtime("the script has raised an error without a text")),
            },
            Value::Error(error) => Err(*error),
            Value::String(text) => {
                let text = text.as_bytes();
                Err(Error::runtime(String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX)])))
            }
            value => Err(Error::runtime(value.to_string()?)),
        }
    }

    fn strings<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> Result<Table, Error> {
        self.lua.create_sequence_from(words.map(Word))
    }
}

/// Becomes a string of Lua. A plain slice would become a table.
struct Word<'a>(&'a [u8]);

impl IntoLua for Word<'_> {
    fn into_lua(self, lua: &Lua) -> Result<Value, Error> {
        lua.create_string(self.0).map(Value::String)
    }
}

fn running(lua: &Lua) -> Result<AppDataRefMut<'_, Running>, Error> {
    lua.app_data_mut().ok_or_else(|| Error::runtime("no script runs"))
}

/// Returns what the prelude needs from the node. Each function has a fixed number of arguments.
fn node_functions(lua: &Lua) -> Result<Table, Error> {
    let node = lua.create_table()?;
    node.set("redis_version", REDIS_VERSION)?;
    node.set("command", lua.create_function(command)?)?;
    node.set("is_allowed", lua.create_function(is_allowed)?)?;
    node.set("find_plain", lua.create_function(find_plain)?)?;
    node.set("with_number_texts", lua.create_function(with_number_texts)?)?;
    node.set("write_numbers", lua.create_function(write_numbers)?)?;
    node.set("json_null", Value::NULL)?;
    node.set("json_encode", lua.create_function(|lua, value| json::encode(lua, &value))?)?;
    node.set("json_decode", lua.create_function(|lua, text| json::decode(lua, &text))?)?;
    let caught = |_: &Lua, error: Error| work_limit::spend(CAUGHT_ERROR_STEPS).map(|()| error_text(&error));
    node.set("error_text", lua.create_function(caught)?)?;
    let sha1 = |lua: &Lua, text: LuaString| lua.create_string(sha_of(&text.as_bytes()));
    node.set("sha1", lua.create_function(sha1)?)?;
    let set_resp3 = |lua: &Lua, is_resp3| running(lua).map(|mut running| running.is_resp3 = is_resp3);
    node.set("set_resp3", lua.create_function(set_resp3)?)?;
    let seed = |lua: &Lua, seed| running(lua).map(|mut running| running.random = Random::with_seed(seed));
    node.set("seed", lua.create_function(seed)?)?;
    node.set("random", lua.create_function(|lua, ()| Ok(running(lua)?.random.fraction()))?)?;
    Ok(node)
}

/// Runs a command, and returns its reply or its error as a value.
fn command(lua: &Lua, (count, args): (usize, Table)) -> Result<Value, Error> {
    work_limit::spend(COMMAND_STEPS)?;
    let words = values::words(&args, count)?;
    let mut running = running(lua)?;
    let reply =
        words.as_ref().map_or_else(|&text| Reply::error(Code::Err, text), |words| running.copy.run(words));
    // There are no `words` if an argument is nil, as in `redis.pcall('select', ARGV[9])`.
    if reply.failure().is_some()
        && let Value::String(name) = args.raw_get(1)?
        && let Some(spec) = find(&name.as_bytes())
    {
        running.copy.caller.note_refusal(spec, words.unwrap_or_default().get(1..).unwrap_or_default());
    }
    values::to_lua(lua, &reply, running.is_resp3)
}

/// Returns false if the caller of the script lacks a right for a command.
fn is_allowed(lua: &Lua, (count, args): (usize, Table)) -> Result<bool, Error> {
    work_limit::spend(COMMAND_STEPS)?;
    let words = values::words(&args, count)?;
    Ok(!running(lua)?.copy.caller.lacks_right(&words.unwrap_or_default()))
}

/// Returns the offset of `searched` in `text` after `skipped` bytes, in linear time.
fn find_plain(
    _: &Lua,
    (text, searched, skipped): (LuaString, LuaString, usize),
) -> Result<Option<usize>, Error> {
    let text = text.as_bytes();
    let found = text.get(skipped..).and_then(|rest| memchr::memmem::find(rest, &searched.as_bytes()));
    Ok(found.map(|at| skipped + at))
}

/// Returns a copy of the part `first..=last` of a list, in which numbers are the texts of Lua 5.1.
/// The copy ends at the first nil. A part with only strings needs no copy.
fn with_number_texts(lua: &Lua, (list, first, last): (Table, i64, i64)) -> Result<Table, Error> {
    if has_only_strings(lua, &list, first, last)? {
        return Ok(list);
    }
    let copy = lua.create_table()?;
    for at in first..=last {
        work_limit::spend(1)?;
        match list.raw_get(at)? {
            Value::Nil => break,
            value => match values::number(&value) {
                Some(number) => copy.raw_set(at, values::number_text(number, LUA_DIGITS))?,
                None => copy.raw_set(at, value)?,
            },
        }
    }
    Ok(copy)
}

fn has_only_strings(lua: &Lua, list: &Table, first: i64, last: i64) -> Result<bool, Error> {
    let (Ok(first), Ok(last)) = (first.try_into(), last.try_into()) else { return Ok(false) };
    let (strings, is_complete) = stack::read(lua, &Value::Table(list.clone()), |list| {
        let Slot::Table(list) = list else { return Ok((0, false)) };
        let is_string = |at: &i32| list.with_item(*at, |item| matches!(item, Slot::String(_)));
        let strings = (first..=last).take_while(is_string).count();
        Ok((strings, strings == (first..=last).count()))
    })?;
    work_limit::spend(if is_complete { strings as u64 } else { 0 })?;
    Ok(is_complete)
}

/// Replaces the numbers that `string.format` inserts with `%s` or `%q` by the texts of Lua 5.1.
fn write_numbers(_: &Lua, (template, args): (LuaString, Table)) -> Result<(), Error> {
    let template = template.as_bytes();
    let (mut rest, mut at) = (template.iter(), 0);
    while rest.any(|&byte| byte == b'%') {
        work_limit::spend(1)?;
        let kind = rest.find(|&&byte| byte == b'%' || byte.is_ascii_alphabetic());
        at += usize::from(kind != Some(&b'%'));
        if matches!(kind, Some(b's' | b'q'))
            && let Some(number) = values::number(&args.raw_get(at)?)
        {
            args.raw_set(at, values::number_text(number, LUA_DIGITS))?;
        }
    }
    Ok(())
}

/// Returns the reply for a script that has failed. Clients expect one line.
fn error_reply(error: &Error) -> Reply {
    Reply::error(Code::Err, error_text(error).lines().next().unwrap_or_default())
}

fn error_text(error: &Error) -> String {
    match error {
        Error::SyntaxError { message, .. } => {
            format!("Error compiling script (new function): user_script:{message}")
        }
        Error::CallbackError { cause, .. } => error_text(cause),
        Error::RuntimeError(text) if text != "not enough memory" => text.clone(),
        Error::RuntimeError(_) | Error::MemoryError(_) => OUT_OF_MEMORY.to_owned(),
        other => other.to_string(),
    }
}
