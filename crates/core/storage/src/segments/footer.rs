//! Builds a segment's footer. Each flush adds the records that are still in memory, so that sealing
//! need not read them from the file.

use std::ops::ControlFlow;

use super::block::Block;
use super::flush::decode_meta;
use super::format::{FooterWriter, KeyMeta};
use super::ledger::Ledger;
use super::repair::OnDamage;
use super::segment::Segment;
use crate::fault::Fault;

/// Size at which a partial footer stops growing. Sealing reads the remaining records.
const PARTIAL_BYTES_MAX: usize = 256 << 10;

/// The footer entries of the first blocks of an unsealed segment.
#[derive(Clone, Debug)]
pub(super) struct PartialFooter {
    writer: FooterWriter,
    blocks: usize,
}

impl PartialFooter {
    /// Continues the footer of the previous flush, without reading the file.
    pub(super) fn advance(segment: &Segment, ledger: &Ledger) -> Result<PartialFooter, Fault> {
        let mut footer = ledger
            .footer
            .as_deref()
            .cloned()
            .unwrap_or_else(|| PartialFooter {
                writer: FooterWriter::new(segment.header),
                blocks: 0,
            });
        // The last block can still grow.
        while let [block, _, ..] = &segment.blocks[footer.blocks..]
            && block.data.is_some()
            && footer.writer.bytes() < PARTIAL_BYTES_MAX
        {
            footer.push(segment, ledger, block)?;
        }
        Ok(footer)
    }

    /// Adds the remaining blocks, and returns the encoded footer.
    pub(super) fn finish(mut self, segment: &Segment, ledger: &Ledger) -> Result<Vec<u8>, Fault> {
        while let Some(block) = segment.blocks.get(self.blocks) {
            self.push(segment, ledger, block)?;
        }
        Ok(self.writer.finish(&[]))
    }

    /// Dead records get no key: startup ignores them, and if they are corrupt, no member may have a
    /// copy.
    fn push(&mut self, segment: &Segment, ledger: &Ledger, block: &Block) -> Result<(), Fault> {
        assert_eq!(self.writer.records(), block.ordinal, "one entry per record");
        let is_live = |at: &usize| !ledger.is_dead(block.ordinal + *at as u32);
        let live: Vec<usize> = (0..block.len()).filter(is_live).collect();
        let mut metas = vec![KeyMeta::default(); block.len()];
        let _ = segment.read(block, &live, OnDamage::Wait, &mut |at, record| {
            metas[at] = decode_meta(segment, block.offset + block.span(at).0 as u64, &record)?;
            Ok(ControlFlow::Continue(()))
        })?;
        for (at, meta) in metas.iter().enumerate() {
            let (revision, tombstone) = block.revision(at);
            self.writer
                .push(&meta.as_meta(revision, tombstone), block.payload(at));
        }
        self.blocks += 1;
        Ok(())
    }
}
