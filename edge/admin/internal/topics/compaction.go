package topics

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
)

// compactionRoutes registers topic compaction. PUT starts it without waiting, and fails with 409
// while it runs. GET returns the status since the topic was loaded. As in Pulsar 4.0.7, GET fails
// with 404 on a partitioned topic, so clients must query each partition.
func (s *topicService) compactionRoutes(rt *rest.Router) {
	rt.HandleTopic("PUT", "/compaction", rest.TenantAdmin, s.compact)
	rt.HandleTopic("GET", "/compaction", rest.TenantAdmin, s.compactionStatus)
}

// taskStatus is Pulsar's LongRunningProcessStatus.
type taskStatus struct {
	Status string `json:"status"` // NOT_RUN, RUNNING, SUCCESS or ERROR
	Error  string `json:"lastError"`
}

func (s *topicService) compact(r *http.Request, name edge.TopicName) (any, error) {
	err := s.ForEachPartition(r, name, "", (*topic.Topic).Compact)
	return nil, rest.Reword(err, edge.ErrExists, "Compaction already in progress")
}

func (s *topicService) compactionStatus(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		return nil, edge.ErrTopicNotFound
	}

	return s.Query(r, name, func(t *topic.Topic) (any, error) {
		switch st := t.Compaction(); {
		case st.Running:
			return taskStatus{Status: "RUNNING"}, nil
		case st.Err != nil:
			return taskStatus{"ERROR", st.Err.Error()}, nil
		case st.Ran:
			return taskStatus{Status: "SUCCESS"}, nil
		}

		return taskStatus{Status: "NOT_RUN"}, nil
	})
}

func newCompactionStats(st edge.CompactionStatus) compactionStats {
	return compactionStats{
		Removed: st.Removed, Succeeded: st.Succeeded, Failed: st.Failed, Duration: st.Took.Milliseconds(),
	}
}
