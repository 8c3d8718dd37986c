//! The enums of the `.proto` files that applications see. `build.rs` generates them in place of prost, so that they
//! can grow and so that no type of prost appears in the SDK's API. The protobuf messages use them too.
//!
//! A value that ends in `_UNSPECIFIED` is named `Unknown`, and stands for every number that is not listed.

#![allow(missing_docs, clippy::empty_docs)] // A value whose name says it all has no comment.

use std::fmt;

macro_rules! wire_enum {
    ($doc:literal $name:ident $($variant_doc:literal $variant:ident = $number:literal $word:literal,)+) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $(#[doc = $variant_doc] $variant = $number,)+
        }

        impl $name {
            /// The stable name of the value, which `Display` prints too.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                [$(Self::$variant),+][0]
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        #[doc(hidden)]
        impl From<$name> for i32 {
            fn from(value: $name) -> Self {
                value as Self
            }
        }

        #[doc(hidden)]
        impl TryFrom<i32> for $name {
            type Error = prost::UnknownEnumValue;

            fn try_from(number: i32) -> Result<Self, Self::Error> {
                match number {
                    $($number => Ok(Self::$variant),)+
                    _ => Err(prost::UnknownEnumValue(number)),
                }
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/enums.rs"));

/// The generated source, for the test of the SDK's public API.
#[doc(hidden)]
pub const GENERATED: &str = include_str!(concat!(env!("OUT_DIR"), "/enums.rs"));

impl LoadShedding {
    /// The refused priorities, for humans. `None` if the leader is not known to refuse any.
    #[doc(hidden)]
    #[must_use]
    pub const fn refused(self) -> Option<&'static str> {
        match self {
            Self::Unknown | Self::None => None,
            Self::Low => Some("low priority"),
            Self::LowAndNormal => Some("low and normal priority"),
            Self::All => Some("everything"),
        }
    }
}
