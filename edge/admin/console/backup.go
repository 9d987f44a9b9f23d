package console

// BackupPath is where a POST starts a backup of the running broker's store, a GET returns the
// status of the latest backup, and a DELETE cancels it. The process that owns the store serves it
// through admin.Options.Routes.
const BackupPath = "/admin/v2/wayside/backup"

// BackupRequest is the body of a POST to BackupPath.
type BackupRequest struct {
	To   string `json:"to"`   // an absolute path on the broker's host that is missing or an empty directory
	Rate int64  `json:"rate"` // bytes per second; 0 means no limit
}

// The states of a backup.
const (
	BackupNone    = "none" // no backup was started by this process
	BackupRunning = "running"
	BackupDone    = "done"
	BackupFailed  = "failed"
)

// BackupStatus describes the latest backup. Sizes are in bytes.
type BackupStatus struct {
	State  string `json:"state"`
	To     string `json:"to"`
	Copied int64  `json:"copied"`
	Total  int64  `json:"total"`
	Error  string `json:"error"` // set if State is BackupFailed
}
