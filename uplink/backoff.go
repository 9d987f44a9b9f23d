package uplink

// noteSuccess is called for each receipt. The first one after the start or after a
// failure suggests that the cloud has recovered for other topics too.
func (se *sender) noteSuccess() {
	if se.confirmed {
		return
	}
	se.confirmed = true
	select {
	case se.f.up.succeeded <- struct{}{}:
	default:
	}
}

// retryAfterSuccess ends the backoff of all refused topics after noteSuccess, until
// the uplink stops. It does so at most once per BackoffMax, so that topics which
// stay refused are not retried for every other topic that recovers.
func (u *Uplink) retryAfterSuccess() {
	for {
		select {
		case <-u.succeeded:
			if u.retryRefused() && !sleep(u.run, u.opts.BackoffMax) {
				return
			}
		case <-u.run.Done():
			return
		}
	}
}
