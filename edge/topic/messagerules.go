package topic

// adoptEncryption lets those go who may not publish any more: their clients come back and
// are told why (watched on 4.0.7).
func (t *Topic) adoptEncryption() {
	t.mu.Lock()
	defer t.mu.Unlock()
	rules := t.policies.Load()
	for _, p := range t.allProducersLocked() {
		if err := rules.CheckProducer(t.name, &p.opts); err != nil {
			t.kickLocked(p, err)
		}
	}
}
