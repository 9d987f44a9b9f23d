package topic

// ClearCache empties the entry cache of all topics, so that the next read goes to the store.
func (t *Topic) ClearCache() { t.env.ClearCache() }
