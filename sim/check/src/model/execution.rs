//! Runs sequential code once for each combination of the possible values that it reads.

use super::versions::{Change, Key, Row, RowId, Value};
use super::{Oracle, Window};
use crate::history::History;
use crate::history::requests::RequestCall;
use std::any::TypeId;
use std::cell::RefCell;
use std::rc::Rc;

/// The limit of `Oracle::extra_executions`, above which the oracle stops checking a run.
const EXTRA_EXECUTIONS_MAX: usize = 40_000;

/// The operation for which code runs.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    /// The period in which the rows are read.
    pub window: Window,
    /// The call, unless a frame or a hook call is checked.
    pub call: Option<&'a RequestCall>,
    /// The number of the operation, which must not see its own changes.
    pub operation: Option<usize>,
    /// The index of the item for which [`Model::for_each`] runs.
    pub part: usize,
}

/// The choices, reads and changes of one execution.
#[derive(Default)]
pub(super) struct Trace {
    /// The selected alternative and the number of alternatives of each choice.
    choices: Vec<(usize, usize)>,
    next_choice: usize,
    /// The values of the rows that had several possible ones.
    pub reads: Vec<(RowId, Rc<dyn Value>)>,
    pub changes: Vec<Change>,
    /// The number of items of [`Model::for_each`].
    pub parts: usize,
}

/// The model's state, as one execution sees it.
pub(super) struct Model<'a> {
    pub h: &'a History,
    pub oracle: &'a Oracle<'a>,
    pub context: Context<'a>,
    trace: RefCell<Trace>,
}

impl Oracle<'_> {
    /// Returns the result and the trace of each execution of `code`.
    pub fn enumerate<T>(&self, context: Context<'_>, code: &dyn Fn(&Model<'_>) -> T) -> Vec<(T, Trace)> {
        self.enumerate_until(context, code, |_| false)
    }

    /// Returns whether `condition` holds in some execution.
    fn finds(&self, context: Context<'_>, condition: &dyn Fn(&Model<'_>) -> bool) -> bool {
        self.enumerate_until(context, condition, |holds| *holds).last().is_some_and(|(holds, _)| *holds)
    }

    /// Like [`Self::enumerate`], but stops after the first result for which `is_last` returns `true`.
    fn enumerate_until<T>(
        &self,
        context: Context<'_>,
        code: &dyn Fn(&Model<'_>) -> T,
        is_last: fn(&T) -> bool,
    ) -> Vec<(T, Trace)> {
        let mut executions = Vec::new();
        let mut choices = Vec::new();
        loop {
            let trace = RefCell::new(Trace { choices, ..Trace::default() });
            let model = Model { h: self.h, oracle: self, context, trace };
            let result = code(&model);
            let mut trace = model.trace.into_inner();
            choices = std::mem::take(&mut trace.choices);
            if is_last(&result) {
                choices.clear();
            }
            executions.push((result, trace));
            while choices.pop_if(|(selected, count)| *selected + 1 == *count).is_some() {}
            let Some((selected, _)) = choices.last_mut() else { return executions };
            *selected += 1;
            self.extra_executions.update(|count| count + 1);
            if self.extra_executions.get() > EXTRA_EXECUTIONS_MAX {
                self.has_overflowed.set(true);
                return executions;
            }
        }
    }

    /// Returns whether `condition` may have held at some moment of `window`.
    pub fn could(&self, window: Window, condition: impl Fn(&Model<'_>) -> bool) -> bool {
        let holds = self.finds(Context { window, call: None, operation: None, part: 0 }, &condition);
        let is_incomplete = self.has_overflowed.take();
        self.undecided.update(|count| count + u64::from(is_incomplete));
        is_incomplete || holds
    }

    /// Returns whether `condition` certainly held throughout `window`.
    pub fn always(&self, window: Window, condition: impl Fn(&Model<'_>) -> bool) -> bool {
        !self.could(window, |m| !condition(m))
    }
}

impl<'a> Model<'a> {
    /// Returns the call whose rule runs.
    pub fn call(&self) -> &'a RequestCall {
        self.context.call.expect("only rules need their call")
    }

    /// Returns each number below `count` in a separate execution. `count` must not be 0.
    pub fn choose(&self, count: usize) -> usize {
        // A nested enumeration that exceeds the limit is incomplete, so the recorded choices no longer fit.
        if count == 1 || self.oracle.has_overflowed.get() {
            return 0;
        }
        let mut trace = self.trace.borrow_mut();
        let position = trace.next_choice;
        trace.next_choice += 1;
        if position == trace.choices.len() {
            trace.choices.push((0, count));
        }
        trace.choices[position].0
    }

    /// Returns `false` in one execution and `true` in another, for a case in which the server may do either.
    pub fn either(&self) -> bool {
        self.choose(2) == 1
    }

    /// Returns each value that a row may have had during the call, in a separate execution.
    pub fn get<T: Row>(&self, key: impl Into<Key>) -> Rc<T> {
        let row = (TypeId::of::<T>(), key.into());
        let mut values = self.oracle.rows.values::<T>(&row, self.context.window, self.context.operation);
        let is_certain = values.len() == 1;
        let value = values.swap_remove(self.choose(values.len()));
        if !is_certain {
            self.trace.borrow_mut().reads.push((row, value.clone()));
        }
        value
    }

    /// Returns all values that a row may have had during the call, in one execution.
    pub fn get_all<T: Row>(&self, key: impl Into<Key>) -> Vec<Rc<T>> {
        self.oracle.rows.values(&(TypeId::of::<T>(), key.into()), self.context.window, self.context.operation)
    }

    /// Checks and changes a row in one atomic step. If `change` fails, the row keeps its value.
    pub fn modify<T: Row, R, E>(
        &self,
        key: impl Into<Key>,
        change: impl FnOnce(&mut T) -> Result<R, E>,
    ) -> Result<R, E> {
        let key = key.into();
        let old = self.get::<T>(key.clone());
        let mut new = T::clone(&old);
        let result = change(&mut new)?;
        // The default value of a missing row has no allocation yet.
        let is_default = *old == T::default();
        let is_old = move |value: &T| std::ptr::eq(&*old, value) || (is_default && *old == *value);
        let change = Change::new(key, false, move |value: &T| is_old(value).then(|| new.clone()));
        self.trace.borrow_mut().changes.push(change);
        Ok(result)
    }

    /// Changes a row without a precondition.
    pub fn update<T: Row>(&self, key: impl Into<Key>, change: impl Fn(&mut T) + 'static) {
        self.push_update(key.into(), false, change);
    }

    /// Changes a row in a separate step, usually in another slot. During a fault, the response does not wait for that.
    pub fn update_eventually<T: Row>(&self, key: impl Into<Key>, change: impl Fn(&mut T) + 'static) {
        self.push_update(key.into(), true, change);
    }

    /// Like [`Self::update_eventually`], for a change that applies only to some values. It must apply in time.
    pub fn try_update_eventually<T: Row>(&self, key: impl Into<Key>, change: impl Fn(&T) -> Option<T> + 'static) {
        self.trace.borrow_mut().changes.push(Change::new(key.into(), true, change));
    }

    fn push_update<T: Row>(&self, key: Key, is_deferred: bool, change: impl Fn(&mut T) + 'static) {
        let change = Change::new(key, is_deferred, move |old: &T| {
            let mut new = old.clone();
            change(&mut new);
            Some(new)
        });
        self.trace.borrow_mut().changes.push(change);
    }

    /// Runs `rule` for each item, as an operation of its own. The items must not depend on the rows.
    pub fn for_each<T, E>(&self, items: &[T], rule: impl FnOnce(&T) -> Result<(), E>) -> Result<(), E> {
        self.trace.borrow_mut().parts = items.len();
        items.get(self.context.part).map_or(Ok(()), rule)
    }

    /// Returns all values that `read` may have had in `window`.
    pub fn possible<T>(&self, window: Window, read: impl Fn(&Model<'_>) -> T) -> Vec<T> {
        let executions = self.oracle.enumerate(Context { window, ..self.context }, &read);
        executions.into_iter().map(|(value, _)| value).collect()
    }

    /// Returns each distinct result of `read` during the call in a separate execution. This needs fewer executions than
    /// calling `read` directly if many versions of the rows give the same result.
    pub fn derive<T: PartialEq>(&self, read: impl Fn(&Model<'_>) -> T) -> T {
        let mut values = Vec::new();
        for value in self.possible(self.context.window, read) {
            if !values.contains(&value) {
                values.push(value);
            }
        }
        values.swap_remove(self.choose(values.len()))
    }

    /// Returns whether `condition` may have held at some moment between `since` and the end of the call.
    pub fn could_since(&self, since: u64, condition: impl Fn(&Model<'_>) -> bool) -> bool {
        self.oracle.finds(Context { window: (since, self.context.window.1), ..self.context }, &condition)
    }

    /// Returns whether `condition` may have held at some moment of the call.
    pub fn could(&self, condition: impl Fn(&Model<'_>) -> bool) -> bool {
        self.could_since(self.context.window.0, condition)
    }

    /// Returns whether the servers' clocks have passed a time that is known to be within `bounds`, in Unix
    /// milliseconds.
    pub fn has_passed(&self, bounds: (u64, u64)) -> bool {
        self.call().wall_ms.0 > bounds.1 || (self.overlaps_call(bounds) && self.either())
    }

    /// Returns whether the servers' clocks may have been within `bounds` during the call.
    pub fn overlaps_call(&self, bounds: (u64, u64)) -> bool {
        let (earliest, latest) = self.call().wall_ms;
        earliest <= bounds.1 && bounds.0 <= latest
    }
}
