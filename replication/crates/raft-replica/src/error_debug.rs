//! Makes the `Debug` of all public errors print the message and its causes.

use std::fmt::{self, Debug, Formatter};

use raft_shared::{print_with_causes, write_with_causes};

use crate::admin::AdminError;
use crate::{
    BackupError, CheckError, CursorGone, InvalidEventId, ProposeError, ReadError, ReconfigureError,
    SnapshotError, StartError, TransferError,
};

print_with_causes!(
    AdminError,
    BackupError,
    CheckError,
    CursorGone,
    InvalidEventId,
    ReadError,
    ReconfigureError,
    SnapshotError,
    StartError,
    TransferError
);

impl<R> Debug for ProposeError<R> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}
