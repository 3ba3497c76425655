//! Interns values: equal values are stored once, and are then compared and hashed by their address.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, Mutex};

/// All values of a type that a search found so far.
pub(super) struct Pool<T>(Mutex<HashSet<Arc<T>>>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Eq + Hash> Pool<T> {
    pub(super) fn intern(&self, value: T) -> Interned<T> {
        let mut values = self.0.lock().unwrap();
        if let Some(known) = values.get(&value) {
            return Interned(Arc::clone(known));
        }
        let value = Arc::new(value);
        values.insert(Arc::clone(&value));
        Interned(value)
    }
}

/// A value that shares its memory with all equal values, so that its address identifies it.
#[derive(Clone, Debug, Eq)]
pub(super) struct Interned<T>(Arc<T>);

impl<T> Deref for Interned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> PartialEq for Interned<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Hash for Interned<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}
