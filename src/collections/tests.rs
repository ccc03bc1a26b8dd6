//! The standard library's collections and sort are the models.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};

use proptest::collection::vec;
use proptest::prelude::*;

use super::sorted_map::CHUNK_LEN_MAX;
use super::*;

const KEY_END: usize = 8 * CHUNK_LEN_MAX;

/// Takes items from both ends, in the order of the bits of `pattern`.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, pattern: usize) -> Vec<T> {
    (0..).map_while(|turn| if pattern >> (turn % 3) & 1 == 0 { items.next() } else { items.next_back() }).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Each step repeats one operation for a run of keys, so that chunks fill and empty.
    #[test]
    fn map_behaves_like_btree_map(steps in vec((0..9, 0..KEY_END, 0..3 * CHUNK_LEN_MAX, 1..4_usize), 1..40)) {
        let (mut map, mut model) = (SortedMap::<usize, usize>::new(), BTreeMap::new());
        for (operation, start, len, stride) in steps {
            let keys = start..start + len;
            for key in keys.clone().step_by(stride) {
                match operation {
                    0 | 1 => assert_eq!(map.insert(key, len), model.insert(key, len)),
                    2 => assert_eq!(map.insert(KEY_END.abs_diff(key), len), model.insert(KEY_END.abs_diff(key), len)),
                    3 => assert_eq!(
                        map.entry(key).and_modify(|value| *value += 1).or_insert(key),
                        model.entry(key).and_modify(|value| *value += 1).or_insert(key)
                    ),
                    4 => assert_eq!(map.remove(&key), model.remove(&key)),
                    5 => assert_eq!(
                        map.pop_first_if(|first| *first < start),
                        model.first_entry().filter(|first| *first.key() < start).map(|first| first.remove_entry())
                    ),
                    6 => assert_eq!(
                        map.pop_last_if(|last| start < *last),
                        model.last_entry().filter(|last| start < *last.key()).map(|last| last.remove_entry())
                    ),
                    _ => {}
                }
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.floor_mut(&key), model.range_mut(..=key).next_back());
                assert_eq!(map.range(key..).next(), model.range(key..).next());
                assert_eq!(map.range(..key).next_back(), model.range(..key).next_back());
            }
            if operation == 7 {
                let keep = |key: &usize, value: &mut usize| {
                    *value += 1;
                    !keys.contains(key) || !key.is_multiple_of(stride)
                };
                map.retain(keep);
                model.retain(keep);
            }
            let bound = |key, kind: usize| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][kind % 3];
            let range = (bound(start, stride), bound(3 * len, start));
            let expected = model.iter().filter(|(key, _)| range.contains(*key));
            assert_eq!(from_both_ends(map.range(range), len), from_both_ends(expected, len));
            assert!(map.len() == model.len() && map.iter().eq(&model) && map.iter_mut().eq(&mut model));
        }
        assert_eq!(format!("{map:?}"), format!("{model:?}"));
        assert_eq!(map, model.clone().into_iter().collect(), "equality must not depend on the chunks");
        assert!(map.into_iter().eq(model));
    }

    #[test]
    fn set_behaves_like_btree_set(lists in [vec(0..6, 0..6), vec(0..6, 0..12)]) {
        let ([a, b], [model_a, model_b]) = (lists.clone().map(SortedSet::from_iter), lists.map(BTreeSet::from_iter));
        assert!(a.difference(&b).eq(model_a.difference(&model_b)));
        assert_eq!((a.is_subset(&b), a == b, a.first()), (model_a.is_subset(&model_b), model_a == model_b, model_a.first()));
        assert!(a.into_iter().eq(model_a));
    }

    #[test]
    fn shared_sort_is_stable(mut items in vec((0..20, any::<u8>()), 0..100)) {
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        for _ in 0..2 {
            items.shared_sort_by_key(|item| item.0);
            assert_eq!(items, expected);
        }
    }
}
