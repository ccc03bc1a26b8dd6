//! Opening the data directory, for reading or writing.

use thalweg::{Broker, ReadOnlyBroker};

use crate::cli::Common;
use crate::failure::{Result, failed};

impl Common {
    /// Opens the directory for reading, whoever has it open.
    pub(crate) fn read(&self) -> Result<ReadOnlyBroker> {
        self.check_is_there()?;
        Ok(ReadOnlyBroker::open(&self.dir)?)
    }

    /// Opens the directory for writing, which nobody else may have done.
    pub(crate) fn write(&self) -> Result<Broker> {
        self.read()?; // an empty directory, such as an unmounted volume, must not become a data directory
        Ok(Broker::open(&self.dir)?)
    }

    /// The same, and makes it if it is not there.
    pub(crate) fn write_or_create(&self) -> Result<Broker> {
        Ok(Broker::open(&self.dir)?)
    }

    fn check_is_there(&self) -> Result<()> {
        if self.dir.exists() {
            return Ok(());
        }
        failed(format!("there is no directory {}: name one with -d, or in THALWEG_DIR", self.dir.display()))
    }
}
