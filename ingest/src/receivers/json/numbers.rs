//! Reads the integers, enums and doubles of OTLP JSON.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeSeed, Visitor},
};

use crate::foreign::spelling;

/// From this size on, a double may be the rounded form of another integer.
const EXACT_DOUBLE_END: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// An integer: a number, also one written with a fraction or exponent as long as it is whole, or
/// its decimal text.
pub(super) struct Number<T>(pub(super) T);

/// An integer type that holds every integer of OTLP.
type Wide = i128;

impl<'de, T: TryFrom<Wide>> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let wide = deserializer.deserialize_any(NumberOrText { names: |_| None })?;
        T::try_from(wide)
            .map(Self)
            .map_err(|_| de::Error::custom(format_args!("integer {wide} is out of range")))
    }
}

/// Reads an enum: a number, known or not, or a name for which the function has the number.
pub(super) struct Enum(pub(super) fn(&str) -> Option<i32>);

impl<'de> DeserializeSeed<'de> for Enum {
    type Value = i32;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<i32, D::Error> {
        let wide = deserializer.deserialize_any(NumberOrText { names: self.0 })?;
        i32::try_from(wide)
            .map_err(|_| de::Error::custom(format_args!("enum value {wide} is out of range")))
    }
}

/// Reads an integer, its text, or one of the names.
struct NumberOrText {
    names: fn(&str) -> Option<i32>,
}

impl NumberOrText {
    fn whole<E: de::Error>(&self, number: f64) -> Result<Wide, E> {
        // Up to 2^64 in size, where the cast is exact.
        if number.fract() == 0.0 && number.abs() <= u64::MAX as f64 {
            Ok(number as Wide)
        } else {
            Err(E::invalid_value(de::Unexpected::Float(number), self))
        }
    }
}

impl Visitor<'_> for NumberOrText {
    type Value = Wide;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer, as a number or a string")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Wide, E> {
        Ok(0)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Wide, E> {
        Ok(number.into())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Wide, E> {
        Ok(number.into())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Wide, E> {
        if number.abs() >= EXACT_DOUBLE_END {
            return Err(E::invalid_value(de::Unexpected::Float(number), &self));
        }
        self.whole(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Wide, E> {
        match (self.names)(text)
            .map(Wide::from)
            .or_else(|| text.parse().ok())
            .or_else(|| spelling::whole_number(text))
        {
            Some(number) => Ok(number),
            None => text
                .parse()
                .map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
                .and_then(|number| self.whole(number)),
        }
    }
}

/// A double: a number, its text, or `NaN`, `Infinity`, `-Infinity`.
pub(super) struct Double(pub(super) f64);

impl<'de> Deserialize<'de> for Double {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrName;
        impl Visitor<'_> for NumberOrName {
            type Value = Double;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number or a numeric string")
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Double, E> {
                Ok(Double(number as f64))
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Double, E> {
                Ok(Double(number as f64))
            }

            fn visit_f64<E: de::Error>(self, number: f64) -> Result<Double, E> {
                Ok(Double(number))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Double, E> {
                text.parse()
                    .map(Double)
                    .map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
            }
        }
        deserializer.deserialize_any(NumberOrName)
    }
}
