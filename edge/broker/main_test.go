package broker_test

import (
	"testing"

	"go.uber.org/goleak"

	"wayside/edge/edgetest"
)

func TestMain(m *testing.M) {
	edgetest.PreferMemoryForTempFiles()
	goleak.VerifyTestMain(m)
}
