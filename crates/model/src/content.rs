//! The list of what a namespace holds. `docs/decisions/116-one-list-says-what-a-namespace-holds.md` says how it is used.

/// Defines the enum together with the list of its variants, so that none can be missing from the list.
macro_rules! contents {
    ($($(#[$docs:meta])* $name:ident,)*) => {
        /// A kind of state in a namespace. The tools that copy a namespace match on this without a wildcard.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Content {
            $($(#[$docs])* $name,)*
        }

        impl Content {
            /// All kinds, the keys first.
            pub const ALL: &[Content] = &[$(Content::$name),*];
        }
    };
}

contents! {
    /// The keys, with their values of every [type](crate::ValueType) and their expiry times.
    Keys,
    /// The definitions of the search indexes.
    Indexes,
    /// The settings of `NAMESPACE SET`.
    Settings,
    /// The earlier states of the keys.
    History,
    /// The replies that are kept for retries of requests with an id.
    RequestIds,
}
