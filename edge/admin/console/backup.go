package console

// BackupPath is where POST starts a backup of the running broker's store, GET tells of
// the last one and DELETE gives it up.
const BackupPath = "/admin/v2/wayside/backup"

// BackupRequest is what POST brings.
type BackupRequest struct {
	To   string `json:"to"`   // absolute path on the broker's machine of nothing, or of an empty directory
	Rate int64  `json:"rate"` // bytes a second at most, 0 for no limit
}

// States of a backup.
const (
	BackupNone    = "none" // there was none since the start
	BackupRunning = "running"
	BackupDone    = "done"
	BackupFailed  = "failed"
)

// BackupStatus tells of the last backup.
type BackupStatus struct {
	State  string `json:"state"`
	To     string `json:"to"`
	Copied int64  `json:"copied"` // bytes
	Total  int64  `json:"total"`
	Error  string `json:"error"` // why it failed
}
