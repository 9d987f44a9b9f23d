package boltstore

import (
	"errors"

	"wayside/edge"
)

// ErrLocked says that another process, or another store of this one, has the
// directory open.
var ErrLocked = errors.New("data directory is in use")

// errDamaged marks bytes that are not what was written.
var errDamaged = edge.ErrCorrupt
