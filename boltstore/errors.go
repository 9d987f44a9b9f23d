package boltstore

import (
	"errors"

	"wayside/boltstore/internal/backup"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/vfs"
)

var (
	// ErrLocked reports that another process, or another Store, has the directory open.
	ErrLocked = vfs.ErrLocked
	// ErrFormat reports a directory in an unsupported on-disk format. It has not been changed.
	ErrFormat = format.ErrFormat
	// ErrTarget reports a backup target that cannot be used.
	ErrTarget = backup.ErrTarget
	// ErrBackupBusy reports that another backup is in progress.
	ErrBackupBusy = errors.New("another backup is under way")
)
