//! The internal crate that tests the guard. Each `--cfg` plants one change; `run` says which must be refused.

pub struct Closed {
    pub first: u8,
    #[cfg(field)]
    pub second: u8,
    #[cfg(internal_field)]
    #[doc(hidden)]
    pub second: u8,
    #[cfg(private_field)]
    second: u8,
}

pub struct Tuple(pub u8, #[cfg(private_tuple_field)] u8);

pub enum ClosedKind {
    First {
        first: u8,
        #[cfg(variant_field)]
        second: u8,
    },
    #[cfg(variant)]
    Second,
}

#[doc(hidden)]
pub mod hidden {
    pub struct Closed {
        pub first: u8,
        #[cfg(hidden_field)]
        pub second: u8,
    }
}

#[non_exhaustive]
pub struct Open {
    pub first: u8,
    #[cfg(open_growth)]
    pub second: u8,
    #[cfg(not_send)]
    third: std::rc::Rc<u8>,
}

#[non_exhaustive]
pub enum OpenKind {
    First {
        first: u8,
        #[cfg(open_variant_field)]
        second: u8,
    },
    #[cfg(open_growth)]
    Second(u8),
}

pub trait Hooks {
    fn first(&self);
    #[cfg(required_method)]
    fn second(&self);
    #[cfg(open_growth)]
    fn third(&self) {}
}

#[cfg(new_closed_type)]
pub struct Later {
    pub first: u8,
}

impl Open {
    #[cfg_attr(internal_method, doc(hidden))]
    pub fn first(&self) {}
}

/// The facade does not export it, so it may change.
pub struct Internal {
    #[cfg(open_growth)]
    pub first: u8,
}
