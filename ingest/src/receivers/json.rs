//! Converts OTLP JSON to OTLP protobuf, by the rules of opentelemetry-proto ("JSON Protobuf
//! Encoding"). Where Tempo's decoder is more lenient, this one is too:
//!
//! - Field names are in lowerCamelCase or snake_case. Unknown fields are skipped, and `null` means
//!   an absent field. If a field occurs twice, the last one counts.
//! - Ids are in hex of either case, or in base64, as writers of plain proto-JSON have them.
//! - Integers are numbers or decimal text. Enums are names or numbers, known or not. Names may
//!   have any case and lack their prefix, as in `server`. Bytes are in base64.
//! - Scopes may have their names from before OTLP 0.16: `instrumentationLibrarySpans` and
//!   `instrumentationLibrary`.
//!
//! Unlike in Tempo, `resourceSpans` may be called `batches`, as in an answer of `/api/traces/ID`,
//! or lie within `trace`, as in one of `/api/v2/traces/ID`. Otherwise the spans of such a file would
//! be skipped without a word.
//!
//! Objects and arrays may be nested 127 deep. This is the limit of the JSON library, which keeps
//! the recursion within a thread's stack. It is enough for 25 levels of attribute values. Unknown
//! fields may be nested deeper.

use std::{borrow::Cow, cell::RefCell, fmt, marker::PhantomData};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use prost::Message;
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use skein_base::error::{Error, Result};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{
        AnyValue, ArrayValue, EntityRef, InstrumentationScope, KeyValue, KeyValueList,
        any_value::Value,
    },
    resource::v1::Resource,
    trace::v1::{
        ResourceSpans, ScopeSpans, Span, Status,
        span::{Event, Link, SpanKind},
        status::StatusCode,
    },
};

use crate::foreign::{left_out::LeftOut, spelling};

/// Standard alphabet, padded or not.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// URL-safe alphabet, padded or not; proto-JSON readers take both.
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Converts `body`, an OTLP JSON `ExportTraceServiceRequest`, to protobuf. Ids may have any length.
/// Errors: `Invalid`, with line and column. Cost: builds the whole request as structs. This is
/// meant for small clients and tests, not for much traffic.
pub fn to_protobuf(body: &[u8]) -> Result<Bytes> {
    let body = prepared(body);
    let Json(mut request): Json<ExportTraceServiceRequest> = serde_json::from_slice(&body)
        .map_err(|error| Error::invalid("malformed OTLP JSON").with_source(error))?;
    // In any other request, `trace` is an unknown field and may hold anything.
    if request.resource_spans.is_empty()
        && let Ok(Json(SavedTrace { trace: Some(trace) })) = serde_json::from_slice(&body)
    {
        request = trace;
    }
    Ok(request.encode_to_vec().into())
}

/// Returns a body as the JSON library must get it.
fn prepared(body: &[u8]) -> Cow<'_, [u8]> {
    // Files written by Windows programs, posted as they are, begin with a byte-order mark.
    fractions_as_text(body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body))
}

thread_local! {
    /// The unknown fields so far, while [`counting_unknown_fields`] runs. `Deserialize` has no
    /// argument that could carry them.
    static UNKNOWN: RefCell<Option<LeftOut>> = const { RefCell::new(None) };
}

/// Runs `convert`, and also returns the fields that [`to_protobuf`] has skipped meanwhile.
pub fn counting_unknown_fields<T>(convert: impl FnOnce() -> T) -> (T, LeftOut) {
    UNKNOWN.set(Some(LeftOut::default()));
    let converted = convert();
    (converted, UNKNOWN.take().unwrap_or_default())
}

/// Skips the value of the unknown field `name` of `message`.
fn skip<'de, A: MapAccess<'de>>(fields: &mut A, message: &str, name: &str) -> Result<(), A::Error> {
    // The fields beside a trace, such as the `metrics` of an answer, are no parts of spans.
    let is_outermost = matches!(message, "ExportTraceServiceRequest" | "SavedTrace");
    UNKNOWN.with_borrow_mut(|unknown| match unknown {
        Some(unknown) if !is_outermost => fields
            .next_value::<serde_json::Value>()
            .map(|value| unknown.field(message, name, &value)),
        _ => fields.next_value::<IgnoredAny>().map(drop),
    })
}

/// An answer of `/api/v2/traces/ID`.
#[derive(Default)]
struct SavedTrace {
    trace: Option<ExportTraceServiceRequest>,
}

/// A number with at most this many digits, and perhaps a sign, always fits into 64 bits.
const DIGITS_MAX: usize = 18;

/// Puts quotes around the numbers in `body` that have a fraction, an exponent or more than
/// [`DIGITS_MAX`] digits. The JSON library would round a timestamp like `1.655312378954787e18`.
/// As text they reach [`Double`] and [`NumberOrText`], which read them exactly. Copies `body` only
/// if it has such numbers.
pub(crate) fn fractions_as_text(body: &[u8]) -> Cow<'_, [u8]> {
    let mut quoted = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut after_colon = false;
    while let Some(&byte) = body.get(at) {
        let begun = at;
        at += 1;
        match byte {
            b'"' => {
                while let Some(&byte) = body.get(at) {
                    at += if byte == b'\\' { 2 } else { 1 };
                    if byte == b'"' {
                        break;
                    }
                }
            }
            b'-' | b'0'..=b'9' if after_colon => {
                at += body[at..]
                    .iter()
                    .take_while(|byte| {
                        matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')
                    })
                    .count();
                let number = &body[begun..at];
                let inexact = number.len() > DIGITS_MAX
                    || number.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E'));
                // Leave anything that is not a number unchanged: the library refuses it.
                if inexact && serde_json::from_slice::<IgnoredAny>(number).is_ok() {
                    quoted.extend([&body[copied..begun], b"\"", number, b"\""].concat());
                    copied = at;
                }
            }
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            _ => {}
        }
        after_colon = byte == b':';
    }
    if copied == 0 {
        return Cow::Borrowed(body);
    }
    quoted.extend(&body[copied..]);
    Cow::Owned(quoted)
}

/// A message read from JSON.
struct Json<T>(T);

/// Reads a message from a JSON object: `"camelCase" "snake_case" "former name" => field: how to
/// read it`.
macro_rules! message {
    ($message:ty { $($name:literal $($other_name:literal)* => $field:ident: $how:ty),* $(,)? }) => {
        impl<'de> Deserialize<'de> for Json<$message> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Fields;
                impl<'de> Visitor<'de> for Fields {
                    type Value = Json<$message>;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str(concat!("an object (", stringify!($message), ")"))
                    }

                    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
                        let mut message = <$message>::default();
                        while let Some(name) = fields.next_key::<Cow<'de, str>>()? {
                            match &*name {
                                $($name $(| $other_name)* => message.$field = fields.next_value::<$how>()?.0,)*
                                _ => skip(&mut fields, stringify!($message), &name)?,
                            }
                        }
                        Ok(Json(message))
                    }
                }
                deserializer.deserialize_map(Fields)
            }
        }
    };
}

pub mod logs;

message!(ExportTraceServiceRequest { "resourceSpans" "resource_spans" "batches" => resource_spans: List<ResourceSpans> });
message!(SavedTrace { "trace" => trace: Maybe<ExportTraceServiceRequest> });
message!(ResourceSpans {
    "resource" => resource: Maybe<Resource>,
    "scopeSpans" "scope_spans" "instrumentationLibrarySpans" "instrumentation_library_spans" => scope_spans: List<ScopeSpans>,
    "schemaUrl" "schema_url" => schema_url: Text,
});
message!(Resource {
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
    "entityRefs" "entity_refs" => entity_refs: List<EntityRef>,
});
message!(EntityRef {
    "schemaUrl" "schema_url" => schema_url: Text,
    "type" => r#type: Text,
    "idKeys" "id_keys" => id_keys: Texts,
    "descriptionKeys" "description_keys" => description_keys: Texts,
});
message!(ScopeSpans {
    "scope" "instrumentationLibrary" "instrumentation_library" => scope: Maybe<InstrumentationScope>,
    "spans" => spans: List<Span>,
    "schemaUrl" "schema_url" => schema_url: Text,
});
message!(InstrumentationScope {
    "name" => name: Text,
    "version" => version: Text,
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
});
message!(Span {
    "traceId" "trace_id" => trace_id: Id<16>,
    "spanId" "span_id" => span_id: Id<8>,
    "traceState" "trace_state" => trace_state: Text,
    "parentSpanId" "parent_span_id" => parent_span_id: Id<8>,
    "flags" => flags: Number<u32>,
    "name" => name: Text,
    "kind" => kind: Enum<SpanKind>,
    "startTimeUnixNano" "start_time_unix_nano" => start_time_unix_nano: Number<u64>,
    "endTimeUnixNano" "end_time_unix_nano" => end_time_unix_nano: Number<u64>,
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
    "events" => events: List<Event>,
    "droppedEventsCount" "dropped_events_count" => dropped_events_count: Number<u32>,
    "links" => links: List<Link>,
    "droppedLinksCount" "dropped_links_count" => dropped_links_count: Number<u32>,
    "status" => status: Maybe<Status>,
});
message!(Event {
    "timeUnixNano" "time_unix_nano" => time_unix_nano: Number<u64>,
    "name" => name: Text,
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
});
message!(Link {
    "traceId" "trace_id" => trace_id: Id<16>,
    "spanId" "span_id" => span_id: Id<8>,
    "traceState" "trace_state" => trace_state: Text,
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
    "flags" => flags: Number<u32>,
});
message!(Status {
    "message" => message: Text,
    "code" => code: Enum<StatusCode>,
});
message!(KeyValue {
    "key" => key: Text,
    "value" => value: Maybe<AnyValue>,
});
message!(ArrayValue { "values" => values: List<AnyValue> });
message!(KeyValueList { "values" => values: List<KeyValue> });

impl<'de> Deserialize<'de> for Json<AnyValue> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Json<AnyValue>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object (AnyValue)")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
                let mut value = None;
                while let Some(name) = fields.next_key::<Cow<'de, str>>()? {
                    // A null member of a oneof is an unset one.
                    let member = match &*name {
                        "stringValue" | "string_value" => {
                            fields.next_value::<Option<String>>()?.map(Value::StringValue)
                        }
                        "boolValue" | "bool_value" => {
                            fields.next_value::<Option<bool>>()?.map(Value::BoolValue)
                        }
                        "intValue" | "int_value" => fields
                            .next_value::<Option<Number<i64>>>()?
                            .map(|number| Value::IntValue(number.0)),
                        "doubleValue" | "double_value" => fields
                            .next_value::<Option<Double>>()?
                            .map(|double| Value::DoubleValue(double.0)),
                        "arrayValue" | "array_value" => fields
                            .next_value::<Option<Json<ArrayValue>>>()?
                            .map(|array| Value::ArrayValue(array.0)),
                        "kvlistValue" | "kvlist_value" => fields
                            .next_value::<Option<Json<KeyValueList>>>()?
                            .map(|list| Value::KvlistValue(list.0)),
                        "bytesValue" | "bytes_value" => fields
                            .next_value::<Option<Base64>>()?
                            .map(|bytes| Value::BytesValue(bytes.0)),
                        _ => {
                            skip(&mut fields, "AnyValue", &name)?;
                            None
                        }
                    };
                    value = member.or(value);
                }
                Ok(Json(AnyValue { value }))
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

/// A message that may be absent.
struct Maybe<T>(Option<T>);

impl<'de, T> Deserialize<'de> for Maybe<T>
where
    Json<T>: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<Json<T>>::deserialize(deserializer)
            .map(|message| Self(message.map(|message| message.0)))
    }
}

/// Repeated messages.
struct List<T>(Vec<T>);

impl<'de, T> Deserialize<'de> for List<T>
where
    Json<T>: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items<T>(PhantomData<T>);
        impl<'de, T> Visitor<'de> for Items<T>
        where
            Json<T>: Deserialize<'de>,
        {
            type Value = List<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array")
            }

            fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
                Ok(List(Vec::new()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
                let mut list = Vec::new();
                while let Some(Json(item)) = items.next_element()? {
                    list.push(item);
                }
                Ok(List(list))
            }
        }
        deserializer.deserialize_any(Items(PhantomData))
    }
}

/// A string.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<String>::deserialize(deserializer).map(|text| Self(text.unwrap_or_default()))
    }
}

/// Repeated strings.
struct Texts(Vec<String>);

impl<'de> Deserialize<'de> for Texts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<Vec<String>>::deserialize(deserializer)
            .map(|texts| Self(texts.unwrap_or_default()))
    }
}

/// An id: in hex, of any length, or else in base64 of `BYTES` bytes.
struct Id<const BYTES: usize>(Vec<u8>);

impl<'de, const BYTES: usize> Deserialize<'de> for Id<BYTES> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Text(text) = Text::deserialize(deserializer)?;
        let hex = hex::decode(text.as_bytes()).ok();
        let bytes = hex.or_else(|| decode_base64(&text).ok().filter(|bytes| bytes.len() == BYTES));
        bytes.map(Self).ok_or_else(|| de::Error::custom(format_args!("id {text:?} is not hex")))
    }
}

/// Decodes base64 in either alphabet.
pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    BASE64.decode(text).or_else(|_| BASE64_URL.decode(text))
}

/// Bytes in base64.
struct Base64(Vec<u8>);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        decode_base64(&text)
            .map(Self)
            .map_err(|error| de::Error::custom(format_args!("bytesValue is not base64: {error}")))
    }
}

/// An integer: a number, also one written with a fraction or exponent as long as it is whole, or
/// its decimal text.
struct Number<T>(T);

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

/// An enum: a number, known or not, or the name of a known one.
struct Enum<T>(i32, PhantomData<T>);

/// An enum whose values have names in JSON.
trait Named {
    fn number(name: &str) -> Option<i32>;
}

impl Named for SpanKind {
    fn number(name: &str) -> Option<i32> {
        spelling::span_kind(name).map(|kind| kind as i32)
    }
}

impl Named for StatusCode {
    fn number(name: &str) -> Option<i32> {
        spelling::status_code(name).map(|code| code as i32)
    }
}

impl<'de, T: Named> Deserialize<'de> for Enum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let wide = deserializer.deserialize_any(NumberOrText { names: T::number })?;
        i32::try_from(wide)
            .map(|number| Self(number, PhantomData))
            .map_err(|_| de::Error::custom(format_args!("enum value {wide} is out of range")))
    }
}

/// Reads an integer, its text, or one of the names.
struct NumberOrText {
    names: fn(&str) -> Option<i32>,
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
        // Up to 2^64 in size, where the cast is exact.
        if number.fract() == 0.0 && number.abs() <= u64::MAX as f64 {
            Ok(number as Wide)
        } else {
            Err(E::invalid_value(de::Unexpected::Float(number), &self))
        }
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
                .and_then(|number| self.visit_f64(number)),
        }
    }
}

/// A double: a number, its text, or `NaN`, `Infinity`, `-Infinity`.
struct Double(f64);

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

#[cfg(test)]
mod tests;
