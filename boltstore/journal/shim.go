package journal

import "os"

var vfsSyncDir func(string) error
var vfsUnlinked func(*os.File) (bool, error)
