//! Compares the serialized shape of all wire types with a text file per protocol version, such as
//! `shapes/9.txt`.
//!
//! The previous release cannot read a type that changes without a new version. serde requests the
//! parts of a type in byte order, and a deserializer without input records these requests. A shape
//! does not show the meaning of numbers and strings, including type OIDs.

use std::{collections::BTreeMap, fmt::Write, path::Path, sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, Oid, ShardError, SnapshotId, StorageId, TableDescriptor,
    advisory::{AdvisoryAnswer, AdvisoryEntry, AdvisoryRequest, LeaseAnswer, LeaseRenewal},
    client::{
        LockedRow, SequenceState, SequenceValues, ShardStatus, StorageStats, StoredRow,
        WriteOutcome,
    },
    cluster::{ClusterError, ClusterLock, Join, Joined, LockId, Members, ReplicaChange, Report},
    columns::ColumnCopyStatus,
    copies::Changes,
    expiry::ExpiryStatus,
    isolation::CopyVersion,
    moves::{MovePosition, MovingRows, RangeChecksum},
    notifications::QueuePage,
    replica::{CopyStart, LogAnswer, Page, ReplicaStatus, StateChecksum},
    shard_requests,
    statistics::TableSample,
    usage::{LockWait, ShardUsage, StorageUsage},
    vector::{NearestRows, VectorIndexStatus},
    version::{VERSION, VERSION_MIN, in_version},
};
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, SeqAccess,
        VariantAccess, Visitor, value::Error,
    },
};

use crate::protocol::{BEFORE_VERSIONS, Hello, Ticket, Trailer, Welcome, call::Call};

/// A struct or an enum, by its name and those of its parts: two may have one name.
type Key = (&'static str, &'static [&'static str]);

#[derive(Default)]
struct Shapes {
    structs: BTreeMap<Key, String>,
    enums: BTreeMap<Key, Variants>,
    /// Those that are being read, from the outside in.
    reading: Vec<Key>,
    n_done: usize,
}

/// Each reading shows one variant of an enum, so a type is read until all of them have had their
/// turn.
#[derive(Clone, Default)]
struct Variants {
    shapes: Vec<String>,
    done: Vec<bool>,
    /// One that can be made of nothing, for a value that contains itself.
    simple: Option<usize>,
}

impl Shapes {
    fn add<T: DeserializeOwned>(&mut self) -> String {
        loop {
            let (n_done, mut text) = (self.n_done, String::new());
            // A value that nothing can be made of has shown what it wants first.
            let _ = T::deserialize(Reader { shapes: self, text: &mut text });
            if self.n_done == n_done {
                return text;
            }
        }
    }

    fn to_text(&self) -> String {
        let mut text = String::new();
        let structs = self.structs.iter().map(|((name, _), fields)| (name, fields.clone()));
        let enums = self.enums.iter().map(|((name, variants), found)| {
            let shapes = variants.iter().zip(&found.shapes).enumerate();
            let lines = shapes.map(|(n, (variant, shape))| format!("  {n} {variant}{shape}\n"));
            (name, lines.collect())
        });
        let mut all: Vec<(_, String)> = structs.chain(enums).collect();
        all.sort();
        for (name, parts) in all {
            let _ = write!(text, "{name}\n{parts}");
        }
        text
    }
}

/// Reads a type without any bytes.
struct Reader<'a> {
    shapes: &'a mut Shapes,
    text: &'a mut String,
}

/// Reads a sequence of values.
struct Parts<'a> {
    shapes: &'a mut Shapes,
    texts: &'a mut Vec<String>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let mut text = String::new();
        let value = seed.deserialize(Reader { shapes: self.shapes, text: &mut text });
        self.texts.push(text);
        value.map(Some)
    }
}

impl<'a> Reader<'a> {
    fn parts<'de, V: Visitor<'de>>(
        &mut self,
        n: usize,
        visitor: V,
    ) -> (Result<V::Value, Error>, Vec<String>) {
        let mut texts = Vec::new();
        let parts = Parts { shapes: self.shapes, texts: &mut texts, left: n };
        (visitor.visit_seq(parts), texts)
    }
}

/// Fields that have bytes.
fn present<'a>(
    fields: &'a [&'static str],
    texts: &'a [String],
) -> impl Iterator<Item = String> + 'a {
    let all = fields.iter().zip(texts).filter(|(_, text)| !text.is_empty());
    all.map(|(field, text)| format!("{field}: {text}"))
}

/// The more is known of a shape, the longer is its text.
fn keep_longer(known: &mut String, found: String) {
    if found.len() > known.len() {
        *known = found;
    }
}

macro_rules! plain {
    ($($method:ident $visit:ident $name:literal $value:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.text.push_str($name);
            visitor.$visit($value)
        })*
    };
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Error;

    // 23 is a type's OID, too.
    plain! {
        deserialize_bool visit_bool "bool" false;
        deserialize_i8 visit_i8 "i8" 23;
        deserialize_i16 visit_i16 "i16" 23;
        deserialize_i32 visit_i32 "i32" 23;
        deserialize_i64 visit_i64 "i64" 23;
        deserialize_i128 visit_i128 "i128" 23;
        deserialize_u8 visit_u8 "u8" 23;
        deserialize_u16 visit_u16 "u16" 23;
        deserialize_u32 visit_u32 "u32" 23;
        deserialize_u64 visit_u64 "u64" 23;
        deserialize_u128 visit_u128 "u128" 23;
        deserialize_f32 visit_f32 "f32" 0.0;
        deserialize_f64 visit_f64 "f64" 0.0;
        deserialize_char visit_char "char" 'a';
        deserialize_str visit_str "string" "";
        deserialize_string visit_str "string" "";
        deserialize_bytes visit_bytes "bytes" &[];
        deserialize_byte_buf visit_byte_buf "bytes" Vec::new();
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.text.push_str("()");
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.text.push_str("option ");
        visitor.visit_some(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let (value, texts) = self.parts(1, visitor);
        let _ = write!(self.text, "[{}]", texts.concat());
        value
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        mut self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (value, texts) = self.parts(len, visitor);
        let _ = match texts.first() {
            Some(first) if len > 2 && texts.iter().all(|text| text == first) => {
                write!(self.text, "[{first}; {len}]")
            }
            _ => write!(self.text, "({})", texts.join(", ")),
        };
        value
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("no message has a map"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.text.push_str(name);
        let (value, texts) = self.parts(fields.len(), visitor);
        let found = present(fields, &texts).map(|field| format!("  {field}\n")).collect();
        keep_longer(self.shapes.structs.entry((name, fields)).or_default(), found);
        value
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.text.push_str(name);
        let (shapes, key, n) = (self.shapes, (name, variants), variants.len());
        let is_inside = shapes.reading.contains(&key);
        let known = shapes.enums.entry(key).or_insert_with(|| Variants {
            shapes: vec![String::new(); n],
            done: vec![false; n],
            simple: None,
        });
        let next = known.done.iter().position(|is_done| !is_done).filter(|_| !is_inside);
        let index = next.or(known.simple).unwrap_or_default();
        let (n_done, mut text) = (shapes.n_done, String::new());
        shapes.reading.push(key);
        let value = visitor.visit_enum(Variant { shapes, index, text: &mut text });
        shapes.reading.pop();
        let is_done = next.is_some() && shapes.n_done == n_done;
        shapes.n_done += usize::from(is_done);
        if let Some(known) = shapes.enums.get_mut(&key) {
            keep_longer(&mut known.shapes[index], text);
            known.done[index] |= is_done;
            known.simple = known.simple.or(value.is_ok().then_some(index));
        }
        value
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("the bytes do not say what they are"))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
}

struct Variant<'a> {
    shapes: &'a mut Shapes,
    index: usize,
    text: &'a mut String,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Reader<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Reader<'a>), Error> {
        let index = u32::try_from(self.index).map_err(Error::custom)?;
        let variant = seed.deserialize(IntoDeserializer::<Error>::into_deserializer(index))?;
        Ok((variant, Reader { shapes: self.shapes, text: self.text }))
    }
}

impl<'de> VariantAccess<'de> for Reader<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        let mut text = String::new();
        let value = seed.deserialize(Reader { shapes: self.shapes, text: &mut text });
        let _ = write!(self.text, "({text})");
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (value, texts) = self.parts(fields.len(), visitor);
        let found: Vec<String> = present(fields, &texts).collect();
        let _ = write!(self.text, " {{ {} }}", found.join(", "));
        value
    }
}

macro_rules! plain_answers {
    (
        $($(#[$_doc:meta])* fn $_name:ident($($_arg:ident: $_ty:ty),*) -> $_answer:ty;)*
        plain {
            $(
                $(#[$_plain_doc:meta])*
                $_variant:ident = $_pace:ident
                fn $plain:ident($($_plain_arg:ident: $_plain_ty:ty),*) -> $answer:ty;
            )*
        }
    ) => {
        fn plain_answers(shapes: &mut Shapes) -> Vec<(&'static str, String)> {
            vec![$((stringify!($plain), shapes.add::<$answer>())),*]
        }
    };
}

shard_requests!(plain_answers);

macro_rules! add {
    ($shapes:ident: $($name:literal $ty:ty,)*) => {
        vec![$(($name, $shapes.add::<$ty>())),*]
    };
}

/// What both sides say in a version.
fn shapes() -> String {
    let mut shapes = Shapes::default();
    let mut answers = add! { shapes:
        "open_snapshot" SnapshotId,
        "get" Vec<Option<StoredRow>>,
        "scan_rows" Vec<StoredRow>,
        "nearest" Vec<NearestRows>,
        "vector_index" VectorIndexStatus,
        "lock_rows" Vec<LockedRow>,
        "write" WriteOutcome,
        "check_deferred" Vec<Oid>,
        "commit" LogIndex,
        "read_changes" Changes,
        "read_moving" MovingRows,
        "checksum_ranges" Vec<RangeChecksum>,
        "sequence_next" SequenceValues,
        "sequence_get" Option<SequenceState>,
        "meta_scan" Vec<(bytes::Bytes, bytes::Bytes)>,
        "errors" ShardError,
        "batches" Trailer,
        "the meta process" (Joined, Members, LockId, LeaseAnswer, AdvisoryAnswer),
        "advisory_locks" Vec<AdvisoryEntry>,
        "its errors" ClusterError,
    };
    answers.extend(plain_answers(&mut shapes));
    shapes.add::<cortex_shard_api::client::ProgramOutcome>();
    shapes.add::<cortex_shard_api::cross_shard::Probed>();
    shapes.add::<cortex_shard_api::delegation::DelegateAnswer>();
    shapes.add::<cortex_shard_api::isolation::RecentSnapshot>();
    shapes.add::<(Call, TableDescriptor)>();
    shapes.add::<(Join, Report, ClusterLock, ReplicaChange, LeaseRenewal, AdvisoryRequest)>();
    let answers = answers.iter().map(|(name, answer)| format!("  {name}: {answer}\n"));
    format!("answers\n{}{}", answers.collect::<String>(), shapes.to_text())
}

/// Compares the current shapes with a stored file. `UPDATE_EXPECT=1` rewrites the file.
fn check(name: &str, found: &str, may_grow: bool) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/shapes").join(name);
    if !may_grow && std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, found).expect("a file that can be written");
    }
    let known = std::fs::read_to_string(&path).expect(name);
    let mut found_types = types(found);
    for (ty, parts) in types(&known) {
        let mut now = found_types.remove(ty).unwrap_or_default();
        let is_list = ty == "answers" || parts[0].trim_start().starts_with(char::is_numeric);
        if may_grow && is_list {
            now.truncate(parts.len());
        }
        assert_eq!(
            parts, now,
            "{name}: {ty} is not what it was. See \"Versions\" in docs/format/wire.md. The file of a \
             version that no release has yet is rewritten with UPDATE_EXPECT=1"
        );
    }
    let new: Vec<&str> = found_types.into_keys().collect();
    assert!(may_grow || new.is_empty(), "{name} lacks {new:?}: UPDATE_EXPECT=1 adds them");
}

/// Each type with its parts, a line for each.
fn types(text: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut types: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut name = "";
    for line in text.lines() {
        match line.starts_with(' ') {
            true => types.entry(name).or_default().push(line),
            false => name = line,
        }
    }
    types
}

/// Earlier versions must not change. Later variants and requests are appended, and are never sent
/// in an earlier version.
#[test]
fn a_version_stays_as_it_is() {
    for version in VERSION_MIN..=VERSION {
        let found = in_version(version, shapes);
        check(&format!("{version}.txt"), &found, version < VERSION);
    }
}

#[test]
fn the_handshake_is_the_same_in_all_versions() {
    let handshake = || {
        let mut shapes = Shapes::default();
        shapes.add::<(Hello, Welcome, Ticket)>();
        shapes.to_text()
    };
    check("handshake.txt", &in_version(BEFORE_VERSIONS, handshake), false);
    assert_eq!(in_version(BEFORE_VERSIONS, handshake), in_version(VERSION, handshake));
}
