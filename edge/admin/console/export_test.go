package console

import (
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// These limits are exported for the external tests.
const (
	MaxRecentMessages = maxRecentMessages
	MaxRecentPayload  = maxPlainPayload
)
