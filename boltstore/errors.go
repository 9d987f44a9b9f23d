package boltstore

import "errors"

var (
	// ErrLocked reports that another process, or another Store, has the directory open.
	ErrLocked = errLocked
	// ErrFormat reports a directory in an unsupported on-disk format. It has not been changed.
	ErrFormat = errFormat
	// ErrTarget reports a backup target that cannot be used.
	ErrTarget = errTarget
	// ErrBackupBusy reports that another backup is in progress.
	ErrBackupBusy = errors.New("another backup is under way")
)
