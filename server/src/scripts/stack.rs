//! Reads and creates values directly on the stack of Lua. mlua would register each string and each
//! table, and protect each call, which takes several times as long as the work itself.
//!
//! Invariants:
//! - Everything here runs within one protected call. When Lua lacks memory, it raises a C++
//!   exception, which unwinds the frames of Rust up to that call.
//! - A `Slot` is only lent to a closure, so its value stays on the stack while it exists.
//! - No function here calls a metamethod.

#![allow(unsafe_code, reason = "mlua has no safe interface for the stack")]

use std::convert::Infallible;
use std::ffi::{CStr, c_int};
use std::marker::PhantomData;

use mlua::{Error, Lua, Value, ffi};

/// A value on the stack.
#[derive(Clone, Copy)]
pub(super) enum Slot<'a> {
    Nil,
    /// `cjson.null`.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table(TableSlot<'a>),
    /// With the name of its type.
    Other(&'static CStr),
}

#[derive(Clone, Copy)]
pub(super) struct TableSlot<'a> {
    state: *mut ffi::lua_State,
    index: c_int,
    lifetime: PhantomData<&'a ()>,
}

/// Lends a value to `visit`.
pub(super) fn read<T>(
    lua: &Lua,
    value: &Value,
    visit: impl FnOnce(Slot<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut result = None;
    // SAFETY: the value is the only argument of the protected call.
    unsafe { lua.exec_raw::<()>(value, |state| result = Some(visit(slot(state, 1))))? };
    result.unwrap_or_else(|| Err(Error::runtime("the call has not ended")))
}

/// # Safety
/// `index` must be positive, and its value must stay on the stack for the lifetime.
#[inline]
unsafe fn slot<'a>(state: *mut ffi::lua_State, index: c_int) -> Slot<'a> {
    // SAFETY: the value exists, and is read as its own type. Lua never moves a string.
    unsafe {
        match ffi::lua_type(state, index) {
            ffi::LUA_TNIL => Slot::Nil,
            ffi::LUA_TLIGHTUSERDATA => Slot::Null,
            ffi::LUA_TBOOLEAN => Slot::Boolean(ffi::lua_toboolean(state, index) != 0),
            ffi::LUA_TNUMBER => Slot::Number(ffi::lua_tonumber(state, index)),
            ffi::LUA_TSTRING => {
                let mut length = 0;
                let bytes = ffi::lua_tolstring(state, index, &raw mut length);
                Slot::String(std::slice::from_raw_parts(bytes.cast(), length))
            }
            ffi::LUA_TTABLE => Slot::Table(TableSlot { state, index, lifetime: PhantomData }),
            other => Slot::Other(CStr::from_ptr(ffi::lua_typename(state, other))),
        }
    }
}

impl TableSlot<'_> {
    /// Lends the value at a position to `visit`.
    pub(super) fn with_item<T>(self, position: c_int, visit: impl FnOnce(Slot<'_>) -> T) -> T {
        // SAFETY: the stack has room for the value, which is removed only after `visit`.
        unsafe {
            ffi::lua_rawcheckstack(self.state, 1);
            ffi::lua_rawgeti_(self.state, self.index, position);
            let result = visit(slot(self.state, ffi::lua_gettop(self.state)));
            ffi::lua_pop(self.state, 1);
            result
        }
    }

    /// Lends each key and its value to `visit`, in the order of `pairs`, until it returns an error.
    pub(super) fn try_for_each<E>(
        self,
        mut visit: impl FnMut(Slot<'_>, Slot<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        // SAFETY: the stack has room for both values, which are removed only after `visit`.
        unsafe {
            ffi::lua_rawcheckstack(self.state, 2);
            let (top, mut cursor) = (ffi::lua_gettop(self.state), 0);
            loop {
                cursor = ffi::lua_rawiter(self.state, self.index, cursor);
                if cursor < 0 {
                    return Ok(());
                }
                let result = visit(slot(self.state, top + 1), slot(self.state, top + 2));
                ffi::lua_settop(self.state, top);
                result?;
            }
        }
    }
}

/// Creates one value. Each method uses the maker up, and leaves its value on top of the stack.
pub(super) struct Maker<'a>(*mut ffi::lua_State, PhantomData<&'a mut &'a ()>);

/// The proof that the `Maker` with this lifetime has made its value.
pub(super) struct Made<'a>(PhantomData<&'a mut &'a ()>);

/// A new table on top of the stack.
pub(super) struct TableMaker<'a> {
    maker: Maker<'a>,
    index: c_int,
    length: c_int,
}

/// Returns the value that `make` creates.
pub(super) fn make(
    lua: &Lua,
    make: impl FnOnce(Maker<'_>) -> Result<Made<'_>, Error>,
) -> Result<Value, Error> {
    let mut result = Ok(());
    // SAFETY: a maker only adds values to the stack.
    let value = unsafe { lua.exec_raw((), |state| result = make(Maker::new(state)).map(drop)) }?;
    result.map(|()| value)
}

impl<'a> Maker<'a> {
    /// # Safety
    /// Nothing else may change the stack until the value is made.
    unsafe fn new(state: *mut ffi::lua_State) -> Self {
        // SAFETY: the caller has a valid state.
        unsafe { ffi::lua_rawcheckstack(state, 1) };
        Self(state, PhantomData)
    }

    pub(super) fn nil(self) -> Made<'a> {
        // SAFETY: `new` has made room.
        unsafe { ffi::lua_pushnil(self.0) };
        Made(PhantomData)
    }

    pub(super) fn null(self) -> Made<'a> {
        // SAFETY: `new` has made room.
        unsafe { ffi::lua_pushlightuserdata(self.0, std::ptr::null_mut()) };
        Made(PhantomData)
    }

    pub(super) fn boolean(self, value: bool) -> Made<'a> {
        // SAFETY: `new` has made room.
        unsafe { ffi::lua_pushboolean(self.0, value.into()) };
        Made(PhantomData)
    }

    pub(super) fn number(self, number: f64) -> Made<'a> {
        // SAFETY: `new` has made room.
        unsafe { ffi::lua_pushnumber(self.0, number) };
        Made(PhantomData)
    }

    pub(super) fn string(self, bytes: &[u8]) -> Made<'a> {
        // SAFETY: `new` has made room, and Lua copies the bytes.
        unsafe { ffi::lua_pushlstring(self.0, bytes.as_ptr().cast(), bytes.len()) };
        Made(PhantomData)
    }

    /// The table has room for this many items and fields.
    pub(super) fn table(self, items: usize, fields: usize) -> TableMaker<'a> {
        let [items, fields] = [items, fields].map(|count| c_int::try_from(count).unwrap_or(0));
        // SAFETY: `new` has made room.
        let index = unsafe {
            ffi::lua_createtable(self.0, items, fields);
            ffi::lua_gettop(self.0)
        };
        TableMaker { maker: self, index, length: 0 }
    }
}

impl<'a> TableMaker<'a> {
    /// Puts what `make` creates above the table and `kept` further values. Returns false if it
    /// creates nothing.
    fn stack_up<E>(
        &mut self,
        kept: c_int,
        make: impl FnOnce(Maker<'_>) -> Result<Option<Made<'_>>, E>,
    ) -> Result<bool, E> {
        // SAFETY: this removes only what an unfinished maker has left above these values.
        let maker = unsafe {
            ffi::lua_settop(self.maker.0, self.index + kept);
            Maker::new(self.maker.0)
        };
        Ok(make(maker)?.is_some())
    }

    /// Appends an item. Returns false if `make` creates none.
    pub(super) fn push<E>(
        &mut self,
        make: impl FnOnce(Maker<'_>) -> Result<Option<Made<'_>>, E>,
    ) -> Result<bool, E> {
        let is_made = self.stack_up(0, make)?;
        if is_made {
            self.length = self.length.saturating_add(1);
            // SAFETY: the item is on top of the stack, above the table.
            unsafe { ffi::lua_rawseti_(self.maker.0, self.index, self.length) };
        }
        Ok(is_made)
    }

    /// Sets a field. Both closures get `source`. Returns false if they create no key or no value.
    pub(super) fn set<S, E>(
        &mut self,
        source: &mut S,
        key: impl for<'m> FnOnce(&mut S, Maker<'m>) -> Result<Option<Made<'m>>, E>,
        value: impl for<'m> FnOnce(&mut S, Maker<'m>) -> Result<Option<Made<'m>>, E>,
    ) -> Result<bool, E> {
        let is_made = self.stack_up(0, |maker| key(source, maker))?
            && self.stack_up(1, |maker| value(source, maker))?;
        if is_made {
            // SAFETY: the key and the value are on top of the stack, above the table.
            unsafe { ffi::lua_rawset(self.maker.0, self.index) };
        }
        Ok(is_made)
    }

    /// Like `set`, for a key and a value that are certain.
    pub(super) fn insert(
        &mut self,
        key: impl FnOnce(Maker<'_>) -> Made<'_>,
        value: impl FnOnce(Maker<'_>) -> Made<'_>,
    ) {
        let Ok(_) = self.set::<_, Infallible>(
            &mut (),
            |(), maker| Ok(Some(key(maker))),
            |(), maker| Ok(Some(value(maker))),
        );
    }

    pub(super) fn finish(self) -> Made<'a> {
        // SAFETY: this removes only what an unfinished maker has left above the table.
        unsafe { ffi::lua_settop(self.maker.0, self.index) };
        Made(PhantomData)
    }
}
