//! A list that finds an element by its position in constant time, and stays quick to change in the
//! middle when it is long.
//!
//! An insertion into a `VecDeque` moves up to half of its elements, so filling one in random order
//! takes quadratic time. Here it moves elements within one page, and one element of each later
//! page. A short list is a single `VecDeque`.
//!
//! Invariants:
//! - The first page has at most `PAGE` elements. It is empty only if there is no other page.
//! - The later pages are full, except for the last one, which is not empty.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::ops::{Index, IndexMut};

/// The maximum number of elements in a page. Tests use small pages, so that they get many.
const PAGE: usize = if cfg!(test) { 4 } else { 1024 };

#[derive(Debug, Clone)]
pub(crate) struct PagedList<T> {
    first: VecDeque<T>,
    #[expect(clippy::box_collection, reason = "most lists are short, and a node may have millions")]
    later: Option<Box<VecDeque<VecDeque<T>>>>,
}

impl<T> Default for PagedList<T> {
    fn default() -> Self {
        Self { first: VecDeque::new(), later: None }
    }
}

impl<T> PagedList<T> {
    /// A list with one element, and without room for more.
    pub(crate) fn of(element: T) -> Self {
        Self { first: VecDeque::from([element]), later: None }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        let Some(later) = &self.later else { return self.first.len() };
        self.first.len() + (later.len() - 1) * PAGE + later.back().map_or(0, VecDeque::len)
    }

    #[inline]
    pub(crate) fn get(&self, position: usize) -> Option<&T> {
        match position.checked_sub(self.first.len()) {
            None => self.first.get(position),
            Some(at) => self.later.as_ref()?.get(at / PAGE)?.get(at % PAGE),
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, position: usize) -> Option<&mut T> {
        match position.checked_sub(self.first.len()) {
            None => self.first.get_mut(position),
            Some(at) => self.later.as_mut()?.get_mut(at / PAGE)?.get_mut(at % PAGE),
        }
    }

    #[inline]
    pub(crate) fn front(&self) -> Option<&T> {
        self.first.front()
    }

    #[inline]
    pub(crate) fn front_mut(&mut self) -> Option<&mut T> {
        self.first.front_mut()
    }

    #[inline]
    pub(crate) fn back(&self) -> Option<&T> {
        self.later.as_ref().map_or(Some(&self.first), |later| later.back())?.back()
    }

    #[inline]
    pub(crate) fn back_mut(&mut self) -> Option<&mut T> {
        self.later.as_mut().map_or(Some(&mut self.first), |later| later.back_mut())?.back_mut()
    }

    /// See `slice::partition_point`.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let is_page_before = |page: &VecDeque<T>| page.back().is_some_and(&is_before);
        let Some(later) = self.later.as_ref().filter(|_| is_page_before(&self.first)) else {
            return self.first.partition_point(is_before);
        };
        let page = later.partition_point(is_page_before).min(later.len() - 1);
        self.first.len() + page * PAGE + later[page].partition_point(is_before)
    }

    /// The number of the page that has a position, and the position within this page.
    fn place(&self, position: usize) -> (usize, usize) {
        position.checked_sub(self.first.len()).map_or((0, position), |at| (1 + at / PAGE, at % PAGE))
    }

    fn pages_from(&mut self, page: usize) -> impl DoubleEndedIterator<Item = &mut VecDeque<T>> {
        let later = self.later.iter_mut().flat_map(move |later| later.range_mut(page.saturating_sub(1)..));
        (page == 0).then_some(&mut self.first).into_iter().chain(later)
    }

    pub(crate) fn push_back(&mut self, element: T) {
        match self.later.as_mut().map_or(Some(&mut self.first), |later| later.back_mut()) {
            Some(last) if last.len() < PAGE => last.push_back(element),
            _ => self.later.get_or_insert_default().push_back(VecDeque::from([element])),
        }
    }

    /// Inserts an element before the one at `position`, or at the end.
    pub(crate) fn insert(&mut self, position: usize, mut element: T) {
        if position == self.len() {
            return self.push_back(element);
        }
        let (page, mut at) = self.place(position);
        for page in self.pages_from(page) {
            let displaced = if page.len() == PAGE { page.pop_back() } else { None };
            page.insert(at, element);
            let Some(displaced) = displaced else { return };
            element = displaced;
            at = 0;
        }
        self.push_back(element);
    }

    /// Removes the element at `position`, which must exist.
    pub(crate) fn remove(&mut self, position: usize) {
        let (page, at) = self.place(position);
        let mut pages = self.pages_from(page);
        let mut shortened = pages.next().expect("the position is in the list");
        shortened.remove(at);
        // The first page need not be full.
        for next in pages.take_while(|_| page > 0) {
            shortened.extend(next.pop_front());
            shortened = next;
        }
        let Some(later) = &mut self.later else { return };
        if later.back().is_some_and(VecDeque::is_empty) {
            later.pop_back();
        }
        if self.first.is_empty() {
            self.first = later.pop_front().unwrap_or_default();
        }
        self.later.take_if(|later| later.is_empty());
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.pages_from(0).flatten()
    }

    pub(crate) fn into_elements(self) -> impl Iterator<Item = T> {
        self.first.into_iter().chain(self.later.into_iter().flat_map(|later| *later).flatten())
    }
}

impl<T> Index<usize> for PagedList<T> {
    type Output = T;

    #[inline]
    fn index(&self, position: usize) -> &T {
        self.get(position).expect("the position is in the list")
    }
}

impl<T> IndexMut<usize> for PagedList<T> {
    #[inline]
    fn index_mut(&mut self, position: usize) -> &mut T {
        self.get_mut(position).expect("the position is in the list")
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn a_paged_list_behaves_like_a_vector_and_its_pages_stay_short() {
        let mut seed = 1u64;
        let mut below = |n: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from(seed >> 33).unwrap() % n
        };
        let (mut list, mut model) = (PagedList::default(), Vec::new());
        for step in 0..20_000 {
            if model.is_empty() || below(10) < [8, 1][step / 100 % 2] {
                let position = below(model.len() + 1);
                list.insert(position, step);
                model.insert(position, step);
            } else {
                let position = [0, below(model.len())][below(2)];
                list.remove(position);
                model.remove(position);
            }
            assert_eq!((list.len(), list.front(), list.back()), (model.len(), model.first(), model.last()));
            assert!((0..=model.len()).all(|at| list.get(at) == model.get(at)));
            let before = &model[..below(model.len() + 1)];
            assert_eq!(list.partition_point(|element| before.contains(element)), before.len());
            assert!(list.pages_from(0).all(|page| page.capacity() <= PAGE));
            assert!(list.clone().into_elements().eq(model.iter().copied()));
        }
    }
}
