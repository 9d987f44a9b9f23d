package activity

import (
	"fmt"
	"testing"
	"time"

	"wayside/edge"
)

func TestWholeValuesOfSensorsFitInASnapshot(t *testing.T) {
	tr := &Tracker{now: func() time.Duration { return time.Hour }}
	tr.Expect([]Expectation{{MQTT: "#", Every: time.Minute}})

	k := &keyRecord{topic: new(topicRecord)}
	k.value.setMQTT(make([]byte, maxWholeBytes))
	id := func(i int) sensorID { return sensorID{key: fmt.Sprintf("%0130d", i)} }
	for i := range 2 * MaxSensors {
		tr.watched.report(id(i%MaxSensors), k, 0)
	}

	if kept := len(tr.watched.sensors[id(0)].value.data); kept != maxWholeBytes {
		t.Errorf("the first sensor has %d bytes of its value, want %d", kept, maxWholeBytes)
	}

	if size := len(tr.Snapshot(0)); size > edge.MaxValue {
		t.Errorf("the snapshot has %d bytes, want at most %d", size, edge.MaxValue)
	}
}
