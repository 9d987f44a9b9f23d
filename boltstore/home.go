package boltstore

import "wayside/boltstore/internal/vfs"

// renewIdentity gives topics new ids where the old ones may not go on: something may be missing, or
// the directory is a copy, whose original may have gone on. A copy on a full disk waits for its
// next start with that.
func (rc *recovery) renewIdentity() error {
	damaged := rc.store.mayHaveLostCommits
	var commit func()
	if !rc.store.opts.hooks.ignoreCopy {
		commit, rc.store.copied = rc.store.ids.DetachCopy()
	}
	rc.store.mayHaveLostCommits = damaged || rc.store.copied
	var err error
	if rc.store.mayHaveLostCommits {
		if err = rc.store.checkpointer.flushAll(); err == nil {
			err = rc.renewIncarnations()
		}
	}
	switch {
	case !rc.store.copied:
		return err
	case err == nil:
		commit()
		rc.store.logger().Warn("data directory is a copy: its topics go on under new ids, so that nothing takes it for the original", "path", rc.store.opts.Path)
	case damaged || !vfs.IsFull(err):
		return err
	default:
		rc.store.copied = false
		rc.store.logger().Warn("data directory is a copy, and goes on under the ids of the original: the disk is too full for new ones", "path", rc.store.opts.Path)
	}
	return nil
}
