//! The names of operations in the HTTP API, in the browser client and on the command line.
//!
//! Shape: one table with a row for each variant of `Operation`. HTTP and the browser client look a
//! name up here, and match on its `OperationKind`. So a new operation does not compile until it has
//! a row and both of them read it. Tests compare `openapi.json`, the JavaScript package and the
//! commands with the table.
//! Invariant: names never change. Programs use them, and so do tabs that run an older version of
//! the package.

use crate::object::Operation;

/// Declares `OperationKind`. Each column becomes a function of its own, so that a browser loads
/// only its own names.
macro_rules! operations {
    ($($kind:ident: $http:expr, $browser:expr, $command:expr;)+) => {
        /// An `Operation` without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OperationKind {
            $(
                #[doc = concat!("`Operation::", stringify!($kind), "`.")]
                $kind,
            )+
        }

        impl OperationKind {
            /// All kinds, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Returns the member of a JSON body that requests this operation over HTTP.
            #[must_use]
            pub const fn http_name(self) -> Option<&'static str> {
                match self { $(Self::$kind => $http,)+ }
            }

            /// Returns the name by which the JavaScript package requests this operation from its
            /// module.
            #[must_use]
            pub const fn browser_name(self) -> Option<&'static str> {
                match self { $(Self::$kind => $browser,)+ }
            }

            /// Returns the words after `shoal` that request this operation.
            #[must_use]
            pub const fn command(self) -> Option<&'static str> {
                match self { $(Self::$kind => $command,)+ }
            }
        }

        impl Operation {
            /// Returns the operation without its arguments.
            #[must_use]
            pub const fn kind(&self) -> OperationKind {
                match self { $(Self::$kind { .. } => OperationKind::$kind,)+ }
            }
        }
    };
}

// Neighbouring rows can share a name; the argument, the path or the keyspace then chooses between
// them. `MapUpdate` has no name, because each interface gives a path of fields instead.
operations! {
    //            HTTP                   browser            command line
    CounterAdd:   Some("counter_add"),   Some("add"),       Some("counter add");
    CounterReset: Some("counter_reset"), Some("reset"),     Some("counter reset");
    SetAdd:       Some("set_add"),       Some("setAdd"),    Some("set add");
    SetRemove:    Some("set_remove"),    Some("setRemove"), Some("set remove");
    SetClear:     Some("set_clear"),     Some("setClear"),  Some("set clear");
    Enable:       Some("flag"),          Some("enable"),    Some("flag enable");
    Disable:      Some("flag"),          Some("disable"),   Some("flag disable");
    Put:          Some("put"),           Some("put"),       Some("register put");
    Replace:      Some("put"),           Some("put"),       Some("register put");
    AddSibling:   Some("add_sibling"),   None,              Some("register add-sibling");
    Delete:       Some("delete"),        Some("delete"),    Some("del");
    MapRemove:    Some("delete"),        None,              Some("map remove-field");
    Patch:        Some("patch"),         Some("patch"),     Some("patch");
    MapUpdate:    None,                  None,              None;
}

impl OperationKind {
    /// Returns the first kind with this `http_name`.
    #[must_use]
    pub fn from_http_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.http_name() == Some(name))
    }

    /// Returns the first kind with this `browser_name`.
    #[must_use]
    pub fn from_browser_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.browser_name() == Some(name))
    }
}
