package wiretest

import (
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// BuildPlain returns an entry for one uncompressed message. An empty key sets no key. publishTime
// is in Unix milliseconds.
func BuildPlain(producer string, publishTime int64, key string, payload []byte) ([]byte, error) {
	meta := &pulsarpb.MessageMetadata{
		ProducerName: &producer,
		SequenceId:   new(uint64(0)),
		PublishTime:  new(uint64(publishTime)),
	}
	if key != "" {
		meta.PartitionKey = &key
	}

	return wire.Build(meta, payload)
}
