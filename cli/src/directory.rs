//! Opening the data directory, for reading or writing.

use thalweg::{Broker, ReadOnlyBroker};

use crate::cli::GlobalOptions;
use crate::failure::{Result, failed};

impl GlobalOptions {
    /// Opens the directory read-only. This works while another process has it open.
    pub(crate) fn open_read_only(&self) -> Result<ReadOnlyBroker> {
        self.check_data_directory_exists()?;
        Ok(ReadOnlyBroker::open(&self.dir)?)
    }

    /// Opens an existing data directory for writing. Fails if another process has it open.
    pub(crate) fn open_existing(&self) -> Result<Broker> {
        self.open_read_only()?; // an empty directory, such as an unmounted volume, must not become a data directory
        Ok(Broker::open(&self.dir)?)
    }

    /// Opens the directory for writing, creating it if necessary.
    pub(crate) fn open_or_create(&self) -> Result<Broker> {
        Ok(Broker::open(&self.dir)?)
    }

    fn check_data_directory_exists(&self) -> Result<()> {
        if self.dir.exists() {
            return Ok(());
        }
        failed(format!("there is no directory {}: specify one with -d or THALWEG_DIR", self.dir.display()))
    }
}
