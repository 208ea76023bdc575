//! Compact copy-on-write FIFO queue for many rarely read values, stored encoded in shared pages.
//!
//! - Each value keeps its sequence number, and has a mark that is readable without decoding.
//! - `clone` costs one reference count per page, and a write copies at most the last page.
//! - Equality does not depend on page boundaries.
//!
//! A value costs its encoding, four bytes and its mark. Decoded it would take several times as much, mostly
//! in pointers and allocator padding. Full pages are compressed, because neighbouring values are similar.
//! Reading one value decompresses its page, so bulk reads should iterate by page.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

use crate::codec;

/// Values of a full page. Few enough that a copy of a page is cheap, many enough that pages are few.
const PAGE_VALUES: usize = 64;
/// With so many bytes a page is full too, however few its values are.
const PAGE_BYTES: usize = 16 * 1024;

/// Larger pages stay uncompressed, because compression delays the writer by 1 ms per half megabyte.
const COMPRESSED_BYTES_MAX: usize = 128 * 1024;

/// Values one after the other.
#[derive(Debug, Clone)]
struct Page<M> {
    /// The number of its first value.
    from: u64,
    bytes: Vec<u8>,
    is_compressed: bool,
    /// Where each value ends, and its mark.
    ends: Vec<(u32, M)>,
}

/// A queue whose values are encoded, each with a mark.
#[derive(Debug)]
pub struct PackedQueue<T, M> {
    pages: VecDeque<Arc<Page<M>>>,
    /// The number of the first value that is still in the queue.
    first: u64,
    /// The number that the next value gets.
    next: u64,
    /// What the values take as they are encoded.
    bytes: usize,
    values: PhantomData<fn() -> T>,
}

impl<M: Copy> Page<M> {
    fn beginning_at(from: u64) -> Self {
        Self {
            from,
            bytes: Vec::with_capacity(PAGE_BYTES),
            is_compressed: false,
            ends: Vec::with_capacity(PAGE_VALUES),
        }
    }

    /// How many bytes the values take as they are encoded.
    fn length(&self) -> usize {
        self.ends.last().map_or(0, |(end, _)| index(*end))
    }

    /// Where the value with this number stands; 0 for those before the page.
    fn place_of(&self, number: u64) -> usize {
        usize::try_from(number.saturating_sub(self.from)).unwrap_or(usize::MAX)
    }

    /// The bytes of all values.
    fn opened(&self) -> Cow<'_, [u8]> {
        if self.is_compressed {
            Cow::Owned(codec::decompress(&self.bytes, self.length()))
        } else {
            Cow::Borrowed(&self.bytes)
        }
    }

    /// Where a value is among those bytes.
    fn range(&self, place: usize) -> Option<Range<usize>> {
        let (end, _) = self.ends.get(place)?;
        let start = match place.checked_sub(1) {
            Some(before) => self.ends.get(before)?.0,
            None => 0,
        };
        Some(index(start)..index(*end))
    }

    /// Puts in a value and gives the length of its encoding.
    fn push<T: Serialize>(&mut self, value: &T, mark: M) -> usize {
        let start = self.bytes.len();
        codec::encode_onto(&mut self.bytes, value).expect("values of the domain encode: no type refuses");
        let end =
            u32::try_from(self.bytes.len()).expect("64 values that fit into rounds are shorter than 4 GiB");
        self.ends.push((end, mark));
        let length = self.bytes.len() - start;
        if self.is_full() {
            // Copy instead of shrinking: an allocator may free nothing if a block shrinks by less than half.
            self.is_compressed = self.bytes.len() <= COMPRESSED_BYTES_MAX;
            let compressed = self.is_compressed.then(|| codec::compress(&self.bytes));
            self.bytes = compressed.as_ref().unwrap_or(&self.bytes).as_slice().to_vec();
            self.ends = self.ends.as_slice().to_vec();
        }
        length
    }

    fn is_full(&self) -> bool {
        self.ends.len() == PAGE_VALUES || self.length() >= PAGE_BYTES
    }
}

fn index(offset: u32) -> usize {
    usize::try_from(offset).expect("an offset into memory fits an index")
}

impl<T: Serialize + DeserializeOwned, M: Copy> PackedQueue<T, M> {
    /// How many values there are.
    pub fn len(&self) -> usize {
        usize::try_from(self.next - self.first).expect("a length in memory fits an index")
    }

    /// The numbers of all values.
    pub fn numbers(&self) -> Range<u64> {
        self.first..self.next
    }

    /// Whether the collection is empty.
    pub fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// How many bytes the values take before they are compressed. Up to a page of dropped ones may lie beside
    /// them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Puts `value` with its mark at the back and gives its number.
    pub fn push_back(&mut self, value: &T, mark: M) -> u64 {
        if self.pages.back().is_none_or(|page| page.is_full()) {
            self.pages.push_back(Arc::new(Page::beginning_at(self.next)));
        }
        let page = Arc::make_mut(self.pages.back_mut().expect("a page was just added"));
        self.bytes += page.push(value, mark);
        let number = self.next;
        self.next = number.checked_add(1).expect("fewer values than 2^64 are ever put in");
        number
    }

    /// The value with this number, if it is in the queue.
    pub fn get(&self, number: u64) -> Option<T> {
        if !self.numbers().contains(&number) {
            return None;
        }
        let page = self.pages.get(self.pages.partition_point(|page| page.from <= number).checked_sub(1)?)?;
        page.opened().get(page.range(page.place_of(number))?).map(decoded)
    }

    /// The mark of the first value.
    pub fn front_mark(&self) -> Option<M> {
        let page = self.pages.front()?;
        page.ends.get(page.place_of(self.first)).map(|(_, mark)| *mark)
    }

    /// Drops the first value and gives the number that it had.
    pub fn drop_front(&mut self) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        let number = self.first;
        let page = self.pages.front()?;
        let place = page.place_of(number);
        self.bytes -= page.range(place).expect("the first value lies in the first page").len();
        self.first += 1;
        if place + 1 == page.ends.len() {
            self.pages.pop_front();
        }
        Some(number)
    }

    /// All values with their numbers, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, T)> {
        self.sampled(1, 0).map(|(number, _, value)| (number, value))
    }

    /// The values of every `one_in`-th page, with their numbers and marks. `turn` selects the pages.
    pub fn sampled(&self, one_in: u64, turn: u64) -> impl Iterator<Item = (u64, M, T)> {
        let encoded = self.encoded_where(move |page| page % one_in == turn % one_in);
        encoded.map(|(number, mark, encoded)| (number, mark, decoded(encoded.bytes())))
    }

    /// All marks with the numbers of their values, in order.
    pub fn marks(&self) -> impl Iterator<Item = (u64, M)> {
        let marks =
            self.pages.iter().flat_map(|page| (page.from..).zip(page.ends.iter().map(|(_, mark)| *mark)));
        marks.skip_while(|(number, _)| *number < self.first)
    }

    /// All values in order, as they are encoded.
    pub fn encoded(&self) -> impl Iterator<Item = Encoded<'_>> {
        self.encoded_where(|_| true).map(|(_, _, encoded)| encoded)
    }

    /// All encoded values in order, one page per item.
    pub fn encoded_pages(&self) -> impl Iterator<Item = Encoded<'_>> {
        self.pages.iter().filter_map(|page| {
            let first = page.range(page.place_of(self.first))?;
            let opened = page.opened();
            let range = first.start..opened.len();
            Some(Encoded { page: Rc::new(opened), range })
        })
    }

    /// The values of those pages whose place among all is wanted. Each page is opened once.
    fn encoded_where(&self, is_wanted: impl Fn(u64) -> bool) -> impl Iterator<Item = (u64, M, Encoded<'_>)> {
        let wanted = (0..).zip(&self.pages).filter(move |(place, _)| is_wanted(*place));
        wanted.flat_map(|(_, page)| {
            let opened = Rc::new(page.opened());
            let values = (page.from..).zip(page.ends.iter().enumerate());
            let values = values.skip_while(|(number, _)| *number < self.first);
            values.filter_map(move |(number, (place, (_, mark)))| {
                Some((number, *mark, Encoded { page: Rc::clone(&opened), range: page.range(place)? }))
            })
        })
    }
}

/// One or more values as `codec` encodes them, one behind the other.
#[derive(Debug, Clone)]
pub struct Encoded<'a> {
    page: Rc<Cow<'a, [u8]>>,
    range: Range<usize>,
}

impl Encoded<'_> {
    /// Their bytes.
    pub fn bytes(&self) -> &[u8] {
        self.page.get(self.range.clone()).expect("a value lies in its page")
    }

    /// The encoded bytes, serializable as a byte string.
    pub fn as_byte_string(&self) -> ByteString<'_> {
        ByteString(self.bytes())
    }
}

/// Bytes that are written as a string of bytes, with its length.
#[derive(Debug, Clone, Copy)]
pub struct ByteString<'a>(&'a [u8]);

impl Serialize for ByteString<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// What was encoded here, decoded.
fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> T {
    codec::decode(bytes, bytes.len()).expect("what was encoded in this process decodes")
}

impl<T, M> Default for PackedQueue<T, M> {
    fn default() -> Self {
        Self { pages: VecDeque::new(), first: 0, next: 0, bytes: 0, values: PhantomData }
    }
}

impl<T, M> Clone for PackedQueue<T, M> {
    fn clone(&self) -> Self {
        let Self { pages, first, next, bytes, values } = self;
        Self { pages: pages.clone(), first: *first, next: *next, bytes: *bytes, values: *values }
    }
}

/// Equal values have equal bytes; how they are numbered, and their marks, do not count.
impl<T: Serialize + DeserializeOwned, M: Copy> PartialEq for PackedQueue<T, M> {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.encoded().zip(other.encoded());
        self.len() == other.len() && pairs.all(|(one, another)| one.bytes() == another.bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Clone)]
    enum Step {
        Push(String),
        Drop,
        /// Goes on with the clone, and keeps the original to see that it stays as it is.
        Clone,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            5 => ".{0,40}".prop_map(Step::Push),
            1 => (0..PAGE_BYTES / 4).prop_map(|length| Step::Push("x".repeat(length))),
            4 => Just(Step::Drop),
            1 => Just(Step::Clone),
        ]
    }

    fn values(queue: &PackedQueue<String, usize>) -> Vec<String> {
        queue.iter().map(|(_, value)| value).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(slotkeeper_testkit::counts::by_tier(6, 64)))]

        #[test]
        fn it_holds_what_a_plain_queue_holds(steps in prop::collection::vec(step(), 0..600)) {
            let (mut queue, mut model) = (PackedQueue::default(), VecDeque::new());
            let (mut dropped, mut kept) = (0, Vec::new());
            for step in steps {
                match step {
                    Step::Push(value) => {
                        let number = queue.push_back(&value, value.len());
                        model.push_back(value);
                        prop_assert_eq!(number + 1 - dropped, u64::try_from(model.len()).unwrap());
                    }
                    Step::Drop => {
                        let number = model.pop_front().map(|_| dropped);
                        prop_assert_eq!(queue.drop_front(), number);
                        dropped += u64::from(number.is_some());
                    }
                    Step::Clone => kept.push((queue.clone(), model.clone())),
                }
                prop_assert_eq!(queue.front_mark(), model.front().map(String::len));
                prop_assert_eq!(queue.get(dropped), model.front().cloned());
                prop_assert_eq!(queue.len(), model.len());
            }
            kept.push((queue, model));
            for (queue, model) in kept {
                let encoded: Vec<u8> = model.iter().flat_map(|value| codec::encode(value).unwrap()).collect();
                let pages: Vec<Encoded<'_>> = queue.encoded_pages().collect();
                prop_assert_eq!(queue.bytes(), encoded.len());
                prop_assert_eq!(pages.iter().flat_map(Encoded::bytes).copied().collect::<Vec<u8>>(), encoded);
                prop_assert!(queue.marks().map(|(_, mark)| mark).eq(model.iter().map(String::len)));
                prop_assert!(queue.iter().all(|(number, value)| queue.get(number) == Some(value)));
                prop_assert_eq!(values(&queue), Vec::from(model));
            }
        }
    }

    #[test]
    fn queues_are_equal_by_their_values_and_not_by_their_pages() {
        let (mut early, mut late) = (PackedQueue::default(), PackedQueue::default());
        for number in 0..200_u64 {
            early.push_back(&number, ());
        }
        for _ in 0..100 {
            early.drop_front();
        }
        for number in 100..200_u64 {
            assert_ne!(early, late);
            late.push_back(&number, ());
        }
        assert_eq!(early, late);
        assert_eq!((early.get(99), early.get(100), early.get(200)), (None, Some(100), None));
    }

    #[test]
    fn long_values_are_compressed_as_short_ones_are() {
        let mut queue = PackedQueue::default();
        for _ in 0..2 * PAGE_VALUES {
            queue.push_back(&"a slot like the others".repeat(400), ());
        }
        let kept: usize = queue.pages.iter().map(|page| page.bytes.capacity()).sum();
        assert!(kept < queue.bytes() / 4, "{kept} of {}", queue.bytes());
    }

    #[test]
    fn pages_without_values_are_let_go() {
        let mut queue = PackedQueue::default();
        for number in 0..6_400_u64 {
            queue.push_back(&number, ());
            if number >= 64 {
                queue.drop_front();
            }
            assert!(queue.pages.len() <= 2);
        }
    }
}
