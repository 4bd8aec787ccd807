//! `wukongim backup`: the rows of each slot, freed of all that names a node or a store.

use crate::packs::Packer;
use crate::replicas::{Channel, Channels, Slot};
use crate::repository::{Catalog, FORMAT, Manifest, Object, Repository, Writer};
use crate::rows::{self, Range, Row};
use crate::source::{Server, Source};
use crate::workers::each_slot;
use crate::{Result, give_way, limits};
use wukong_api::ids::{ChannelNo, Epoch, Receiver, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::rows::{Assignment, ChannelHead, Counter, Format, Mark};
use wukong_api::tables::registry::Table;

const _: () = assert!(table::ASSIGNMENT < table::DELETIONS, "a channel is known when its deletions are read");

/// Takes a backup, and says how many bytes it wrote. `full`: nothing that the repository holds is relied on.
pub fn take(server: &Server<'_>, repository: &Repository, full: bool) -> Result<(Manifest, u64)> {
    give_way();
    let source = Source::open(server)?;
    let writer = Writer::begin(repository, full)?;
    let slots = each_slot("backup", |slot| {
        let catalog = catalog(&source, &writer, slot)?;
        Ok((writer.put_catalog(slot, &catalog)?, catalog))
    })?;
    let (slots, catalogs): (Vec<_>, Vec<_>) = slots.into_iter().unzip();
    let manifest = Manifest {
        format: FORMAT,
        name: repository.next_name(source.cut.taken_ms)?,
        version: source.cut.version.clone(),
        cluster: source.cut.cluster.clone(),
        taken_ms: source.cut.taken_ms,
        reserved_ms: reserved_ms(&source)?,
        messages: catalogs.iter().map(|catalog| catalog.messages).sum(),
        bytes: catalogs.iter().flat_map(Catalog::objects).chain(&slots).map(|object| object.bytes).sum(),
        plugins: source.cut.plugins.as_ref().map(|text| writer.put_value(text)).transpose()?,
        slots,
    };
    writer.finish(&manifest, &catalogs).map(|written| (manifest, written))
}

fn reserved_ms(source: &Source<'_>) -> Result<u64> {
    let mut end = 0;
    for &node in &source.cut.nodes {
        let mut blocks = source.read([(node, Range::table(Family::Raft, NODE_SLOT, table::ID_BLOCK))]);
        while let Some(row) = blocks.row()? {
            end = end.max(row.decode::<Counter>()?.value);
        }
    }
    Ok(end)
}

fn catalog(source: &Source<'_>, writer: &Writer<'_>, slot: SlotId) -> Result<Catalog> {
    let (replica, mut found) = (Slot::best(source, slot)?, Channel::best(source, slot)?);
    let (mut tables, mut channels) = (Tables { writer, rows: Vec::new(), objects: Vec::new() }, Channels::new());
    replica.tables(source, |mut row| {
        let known = Table::of(row.family, &row.key).filter(|table| (table.again)(&row.key, &row.value).is_some());
        let byte = known.ok_or_else(|| row.damaged())?.byte;
        if byte == Some(table::ASSIGNMENT) {
            let assignment: Assignment = row.decode()?;
            // A log that no assignment names is deleted, and only waits to be removed.
            channels.extend(found.remove_entry(&assignment.generation).filter(|_| !assignment.deleted));
            let (voters, voters_out, learners) = Default::default();
            row.value = Assignment { leader: None, voters, voters_out, learners, ..assignment }.to_bytes();
        } else if byte == Some(table::DELETIONS)
            && let Some(channel) = channels.get_mut(&row.number()?)
        {
            channel.leave_out(&row.decode()?);
        }
        if is_for_search(&row) { Ok(()) } else { tables.add(row.family, &row.key, &row.value) }
    })?;
    tables.add_channels(source, slot, &channels)?;
    tables.flush()?;
    Ok(Catalog {
        epoch: replica.end.epoch,
        applied: replica.end.index,
        messages: channels.values().map(Channel::messages).sum(),
        tables: tables.objects,
        packs: Packer { source, writer, slot, channels: &channels }.packs(writer.earlier_packs(slot))?,
    })
}

/// Indexes of search are built anew after a restore, and the node of such a debt may not exist then.
fn is_for_search(row: &Row) -> bool {
    let [_, _, table::DEBT | table::FEED_CURSOR, high, low, ..] = row.key[..] else { return false };
    (Receiver::SEARCH..Receiver::FIRST_PLUGIN).contains(&Receiver(u16::from_be_bytes([high, low])))
}

/// Cuts rows into objects. Keys say where one ends, so a row that comes or goes changes its own object and no later one.
struct Tables<'a> {
    writer: &'a Writer<'a>,
    rows: Vec<u8>,
    objects: Vec<Object>,
}

impl Tables<'_> {
    /// All rows of channels but their messages, with the generation as their number.
    fn add_channels(&mut self, source: &Source<'_>, slot: SlotId, channels: &Channels) -> Result<()> {
        let mut reader =
            source.read(channels.values().flat_map(|channel| [channel.marks(slot), channel.senders(slot)]));
        for (&generation, Channel { key, head, dirty, .. }) in channels {
            let channel_no = ChannelNo(generation);
            self.add(Family::Raft, &keys::head(slot, key), &ChannelHead { channel_no, ..head.clone() }.to_bytes())?;
            if *dirty {
                self.add(Family::Raft, &keys::dirty(slot, key), &[])?;
            }
            while let Some(row) = reader.row()? {
                row.decode::<Mark>()?;
                self.add(Family::Marks, &keys::mark(slot, channel_no, Epoch(row.number()?)), &row.value)?;
            }
            let (senders, _) = keys::index_of(slot, table::SENDER, channel_no);
            while let Some(row) = reader.row()? {
                row.decode::<Counter>()?;
                let uid = row.key.get(senders.len()..).ok_or_else(|| row.damaged())?;
                self.add(Family::Index, &[&senders[..], uid].concat(), &row.value)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
        rows::put(&mut self.rows, family, key, value);
        let ends = crc32fast::hash(key) < u32::MAX / limits::TABLE_ROWS || self.rows.len() >= limits::OBJECT_BYTES;
        if ends { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.rows.is_empty() {
            self.objects.push(self.writer.put(&self.rows)?);
            self.rows.clear();
        }
        Ok(())
    }
}
