package topic

// adoptEncryption lets those go who may not publish any more: their clients come back and
// are told why (watched on 4.0.7).
func (ps *producerSet) adoptEncryption() {
	ps.topic.mu.Lock()
	defer ps.topic.mu.Unlock()
	rules := ps.topic.policies.Load()
	for _, p := range ps.allProducersLocked() {
		if err := rules.CheckProducer(ps.topic.name, &p.opts); err != nil {
			ps.kickLocked(p, err)
		}
	}
}
