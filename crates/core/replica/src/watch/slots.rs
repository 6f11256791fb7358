//! Storage with small stable numbers: parts of the hub refer to each other by slot, not by
//! reference.

/// Values by slot. A slot is reused after its value was removed, so every holder of a slot must
/// drop it with the value.
#[derive(Debug)]
pub(super) struct Slots<T> {
    values: Vec<Option<T>>,
    free: Vec<u32>,
}

/// The place of a value.
pub(super) type Slot = u32;

impl<T> Slots<T> {
    pub(crate) fn new() -> Slots<T> {
        Slots {
            values: Vec::new(),
            free: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len() - self.free.len()
    }

    pub(crate) fn insert(&mut self, value: T) -> Slot {
        match self.free.pop() {
            Some(slot) => {
                let place = &mut self.values[slot as usize];
                assert!(place.is_none(), "slot {slot} is free and taken");
                *place = Some(value);
                slot
            }
            None => {
                let slot = Slot::try_from(self.values.len())
                    .expect("a hub limits what it holds far below the range of a slot");
                self.values.push(Some(value));
                slot
            }
        }
    }

    pub(crate) fn remove(&mut self, slot: Slot) -> T {
        let value = self.values[slot as usize]
            .take()
            .expect("a slot is dropped together with its value");
        self.free.push(slot);
        value
    }

    pub(crate) fn get(&self, slot: Slot) -> &T {
        self.values[slot as usize]
            .as_ref()
            .expect("a slot is dropped together with its value")
    }

    pub(crate) fn get_mut(&mut self, slot: Slot) -> &mut T {
        self.values[slot as usize]
            .as_mut()
            .expect("a slot is dropped together with its value")
    }

    /// All values with their slots, in order of slot.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &T)> {
        (0..)
            .zip(&self.values)
            .filter_map(|(slot, value)| Some((slot, value.as_ref()?)))
    }
}
