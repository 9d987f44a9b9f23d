package topic_test

import (
	"testing"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker/brokertest"
)

func TestNewMessagesOfAShortenedLogAreNotDiscarded(t *testing.T) {
	k := brokertest.New(t, nil)
	p, _ := k.Producer(k.Topic("commands"), edge.ProducerOptions{})
	k.Publish(p, "0", "1", "2")
	k.Stop()

	// This is the state after damage has removed the indexes 3 and 4.
	k.Store = k.Store.Reopen()
	log, err := k.Store.OpenLog(k.TopicName("commands"), nil)
	k.Must(err)
	k.Must(async.Wait(k.Context(), func(done func(error)) {
		log.SetProperties([]byte(`{"discarded":{"from":1,"to":5}}`), done)
	}))
	k.Must(async.Wait(k.Context(), log.Close))
	k.Start(nil)

	p, _ = k.Producer(k.Topic("commands"), edge.ProducerOptions{})
	k.Publish(p, "3", "4")
	k.Restart(nil)

	if got := k.Topic("commands").Index().Discarded(); got.From != 1 || got.To != 3 {
		t.Errorf("got %+v, want the range from 1 to 3", got)
	}
}
