package topics

import (
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
)

// Each service implements one group of endpoints. None has state of its own.
type (
	topicService        struct{ *backend.Backend }
	subscriptionService struct{ *backend.Backend }
	messageService      struct{ *backend.Backend }
	statsService        struct{ *backend.Backend }
	txnService          struct{ *backend.Backend }
)

// Register adds the routes of this package to rt.
func Register(rt *rest.Router, b *backend.Backend) {
	topics := &topicService{b}
	topics.topicRoutes(rt)
	topics.partitionRoutes(rt)
	topics.propertyRoutes(rt)
	topics.compactionRoutes(rt)
	topics.lookupRoutes(rt)
	topics.stubRoutes(rt)

	subscriptions := &subscriptionService{b}
	subscriptions.subscriptionRoutes(rt)
	subscriptions.expiryRoutes(rt)

	messages := &messageService{b}
	messages.messageRoutes(rt)
	messages.backlogRoutes(rt)

	(&statsService{b}).statsRoutes(rt)
	(&txnService{b}).transactionRoutes(rt)
}
