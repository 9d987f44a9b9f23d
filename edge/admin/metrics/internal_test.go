package metrics

import (
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// MaxSeries is exported for the external tests.
const MaxSeries = maxSeries
