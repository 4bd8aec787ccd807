//! A bundle: mails one after the other, as postcard writes their types. A [`Delivery`] that the bundle holds already is written as a
//! blank one, and a list behind the mail says which one it stands for.

use super::reader::{Clocks, take};
use crate::link::FrameError;
use crate::mail::{Delivery, Mail};
use alloc::sync::Arc;
use alloc::vec::Vec;
use postcard::ser_flavors::{Flavor, Size};
use serde::Serialize;
use wukong_base::ids::ChannelKey;
use wukong_base::limits;
use wukong_store::Record;

/// Places among the deliveries of a mail, ascending, each with a place among those of the bundle.
type Repeats = Vec<(usize, usize)>;

/// Most mails have fewer bytes than this.
const USUAL_MAIL: usize = 256;

/// Writes one bundle.
#[derive(Clone, Debug, Default)]
pub struct Bundle {
    bytes: Vec<u8>,
    bodies: Vec<Arc<Delivery>>,
    blank: Option<Arc<Delivery>>,
}

impl Bundle {
    /// One that holds this mail.
    #[must_use]
    pub fn of(mail: Mail) -> Self {
        let mut bundle = Self { bytes: Vec::with_capacity(USUAL_MAIL), ..Self::default() };
        bundle.put(mail);
        bundle
    }

    /// Adds a mail, and says how many of its deliveries were here before.
    pub fn put(&mut self, mut mail: Mail) -> usize {
        let mut repeats = Repeats::new();
        for (at, delivery) in mail.deliveries_mut().iter_mut().enumerate() {
            let mut recent = self.bodies.iter().enumerate().rev().take(limits::MAIL_BODIES_COMPARED);
            if let Some((body, _)) = recent.find(|(_, body)| Arc::ptr_eq(body, delivery)) {
                let blank = || Arc::new(Delivery::message(ChannelKey::default(), Record::default(), None));
                *delivery = self.blank.get_or_insert_with(blank).clone();
                repeats.push((at, body));
            } else {
                self.bodies.push(delivery.clone());
            }
        }
        append(&(&mail, &repeats), &mut self.bytes);
        repeats.len()
    }

    /// What was written so far.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// The mails of a bundle. Payloads are copied, so that one that is kept does not keep a whole frame.
///
/// # Errors
/// It is not what [`Bundle`] writes.
pub fn decode(mut bundle: &[u8], clocks: Clocks) -> Result<Vec<Mail>, FrameError> {
    let (mut mails, mut bodies) = (Vec::new(), Vec::<Arc<Delivery>>::new());
    while !bundle.is_empty() {
        let ((mut mail, repeats), rest) = take::<(Mail, Repeats)>(bundle, clocks).map_err(|_| FrameError::Malformed)?;
        let mut repeats = repeats.into_iter().peekable();
        for (at, delivery) in mail.deliveries_mut().iter_mut().enumerate() {
            match repeats.next_if(|(place, _)| *place == at) {
                Some((_, body)) => *delivery = bodies.get(body).ok_or(FrameError::Malformed)?.clone(),
                None => bodies.push(delivery.clone()),
            }
        }
        if repeats.next().is_some() {
            return Err(FrameError::Malformed);
        }
        mails.push(mail);
        bundle = rest;
    }
    Ok(mails)
}

pub(super) fn append(value: &impl Serialize, to: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, Append(to))
        .expect("no variant of mail is skipped, and its lists know their lengths");
}

/// Bytes that [`append`] would add.
pub(super) fn length(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, Size::default()).unwrap_or(usize::MAX)
}

struct Append<'a>(&'a mut Vec<u8>);

impl Flavor for Append<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}
