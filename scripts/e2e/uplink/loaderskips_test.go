package uplink

import (
	"fmt"
	"strings"
	"testing"

	"wayside/scripts/e2e/harness"
)

func TestCloudLoaderReconcilesSkippedIndexesWithLateGapRecords(t *testing.T) {
	t.Parallel()
	t.Run("first entry", func(t *testing.T) { testLateGapRecords(t, false) })
	t.Run("later check", func(t *testing.T) { testLateGapRecords(t, true) })
}

func testLateGapRecords(t *testing.T, runsOnEmptyCloud bool) {
	t.Parallel()
	l := newRetainingLoader(t, startLoaderHub(t), 0)
	publishOther := func(index int) {
		m := sensorMessage("pump-8", "a", index, refillStart, fmt.Sprint(index))
		m.Properties["wayside"] = fmt.Sprint("8a8a8a8a.run:", index)
		l.publish(m)
	}

	l.publishRange(0, 1)
	publishOther(0)
	l.once()
	l.expire()

	if runsOnEmptyCloud {
		l.once()
	}

	// Both gateways skip the indexes 1 and 2.
	l.publishRange(3, 4)
	publishOther(3)
	l.once()

	if missing := l.missing(); strings.Count(missing, "(unretained)\n") != 1 {
		t.Fatalf("without gap records, --missing has printed\n%s", missing)
	}

	const gap = `{"edge":%q,"birth":%q,"target":"t","from":%d,"to":%d,"messages":%d,"reason":"full"}`

	records := l.producer("wayside.gaps")
	for i, c := range []struct {
		record         string
		wantUnretained int
	}{
		{fmt.Sprintf(gap, "pump-7", "5f0c5f0c", 1, 2, 2), 1}, // The other gateway's loss remains.
		{fmt.Sprintf(gap, "pump-8", "8a8a8a8a", 1, 1, 1), 1}, // A part of it remains.
		{fmt.Sprintf(gap, "pump-8", "8a8a8a8a", 2, 2, 1), 0},
	} {
		harness.Publish(t, records, c.record)
		l.once()

		missing := l.missing()
		if strings.Count(missing, "(unretained)\n") != c.wantUnretained || strings.Count(missing, "(full)\n") != i+1 {
			t.Errorf("after %s, --missing has printed\n%s", c.record, missing)
		}
	}
}
