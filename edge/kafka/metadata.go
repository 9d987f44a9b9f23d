package kafka

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func (c *conn) metadata(ctx context.Context, req *kmsg.MetadataRequest) kmsg.Response {
	resp := kmsg.NewPtrMetadataResponse()
	host, port := c.advertised()
	resp.Brokers = []kmsg.MetadataResponseBroker{{NodeID: nodeID, Host: host, Port: port}}
	resp.ControllerID = nodeID
	for _, asked := range req.Topics {
		t := kmsg.NewMetadataResponseTopic()
		t.Topic = asked.Topic
		n := 0
		name, err := c.srv.parseTopic(*asked.Topic)
		if err == nil {
			n, err = c.srv.broker.PartitionMetadata(ctx, name, req.AllowAutoTopicCreation || req.Version < 4)
		}
		if err == nil && n == 0 {
			n = 1
			_, err = c.srv.broker.Open(ctx, name, true)
		}
		t.ErrorCode = codeOf(err)
		for i := range int32(n) {
			t.Partitions = append(t.Partitions, kmsg.MetadataResponseTopicPartition{Partition: i, LeaderEpoch: -1, Replicas: []int32{nodeID}, ISR: []int32{nodeID}})
		}
		resp.Topics = append(resp.Topics, t)
	}
	return resp
}
