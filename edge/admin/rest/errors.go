package rest

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"wayside/edge"
)

// errorMapping is what the core's error means over HTTP. The reason is what a person reads
// when the handler has nothing more exact to say.
type errorMapping struct {
	err    error
	status int
	reason string
}

// errorMappings is the one table from the core's sentinels to statuses, those of Pulsar
// 4.0.7 where it has the case (protocol 5.1). A wrapped error matches the first row
// that it is.
var errorMappings = []errorMapping{
	// First, since a wait that ends so may be wrapped as a failure of what it waited for.
	{context.DeadlineExceeded, http.StatusServiceUnavailable, "The request took too long: it may still be carried out"},
	{context.Canceled, http.StatusServiceUnavailable, "The request was canceled"},

	{edge.ErrInvalidTopicName, http.StatusPreconditionFailed, "Topic name is not valid"},
	{edge.ErrBadRequest, http.StatusBadRequest, "The request cannot be carried out as it stands"},
	{edge.ErrNotAllowed, http.StatusMethodNotAllowed, "This is not allowed on this topic"},

	{edge.ErrNamespaceNotFound, http.StatusNotFound, "Namespace not found"},
	{edge.ErrTenantNotFound, http.StatusNotFound, "Tenant does not exist"},
	{edge.ErrTopicNotFound, http.StatusNotFound, "Topic not found"},
	{edge.ErrSubscriptionNotFound, http.StatusNotFound, "Subscription not found"},
	{edge.ErrConsumerNotFound, http.StatusNotFound, "Consumer not found"},
	{edge.ErrSchemaNotFound, http.StatusNotFound, "Schema not found"},
	{edge.ErrMessageNotFound, http.StatusNotFound, "Message not found"},
	{edge.ErrNothingToExpire, http.StatusConflict, "Nothing to expire"},

	{edge.ErrExists, http.StatusConflict, "This already exists"},
	{edge.ErrNotEmpty, http.StatusConflict, "This is not empty"},
	{edge.ErrTopicInUse, http.StatusPreconditionFailed, "Topic has connected producers/consumers"},
	{edge.ErrUnforwardedBacklog, http.StatusPreconditionFailed, "Messages wait there"},
	{edge.ErrConsumerBusy, http.StatusPreconditionFailed, "Subscription has active connected consumers"},
	{edge.ErrProducerBusy, http.StatusConflict, "Producer name is taken"},
	{edge.ErrTypeMismatch, http.StatusConflict, "Subscription is of another type"},
	{edge.ErrHashRangeConflict, http.StatusConflict, "Key ranges overlap with those of another consumer"},

	{edge.ErrFenced, http.StatusConflict, "Producer is fenced"},
	{edge.ErrTerminated, http.StatusConflict, "Topic is terminated"},
	{edge.ErrQuotaHold, http.StatusInsufficientStorage, "Backlog quota is exceeded"},
	{edge.ErrQuotaFail, http.StatusInsufficientStorage, "Backlog quota is exceeded"},
	{edge.ErrLimit, http.StatusPreconditionFailed, "A limit of this broker is reached"},
	{edge.ErrInvalidSchema, http.StatusUnprocessableEntity, "Schema is invalid"},
	{edge.ErrIncompatibleSchema, http.StatusConflict, "Schema is incompatible with the one that the topic has"},
	{edge.ErrUnauthorized, http.StatusForbidden, "Not authorized"},

	{edge.ErrUnloaded, http.StatusServiceUnavailable, "Topic was unloaded meanwhile: try again"},
	{edge.ErrClosing, http.StatusServiceUnavailable, "Broker is stopping"},
	{edge.ErrClosed, http.StatusServiceUnavailable, "Closed meanwhile: try again"},

	{edge.ErrTxnNotFound, http.StatusNotFound, "Transaction not found"},
	{edge.ErrTxnCoordinator, http.StatusNotFound, "Transaction coordinator not found"},
	{edge.ErrTxnStatus, http.StatusConflict, "Transaction has another status"},
	{edge.ErrTxnConflict, http.StatusConflict, "It is acknowledged already, or in a transaction"},

	{edge.ErrStoreFull, http.StatusInsufficientStorage, "No space is left in the store"},
	{edge.ErrLogFailed, http.StatusServiceUnavailable, "An earlier write to this topic failed"},
	{edge.ErrStorage, http.StatusServiceUnavailable, "The store failed: see the broker's log"},
	{edge.ErrCorrupt, http.StatusServiceUnavailable, "Stored data is damaged: see the broker's log"},

	{edge.ErrDuplicate, http.StatusConflict, "Duplicate"},
	{edge.ErrChecksum, http.StatusBadRequest, "Checksum does not match"},
	{edge.ErrBadMessage, http.StatusBadRequest, "Message metadata is unusable"},
}

// internalError answers an error that is in no row. A test keeps the table complete for the
// core's sentinels, so only defects end here.
var internalError = errorMapping{status: http.StatusInternalServerError, reason: "Internal error: see the broker's log"}

// Error is an error with its answer.
type Error struct {
	Status int
	Reason string
	Cause  error // nil if the request itself is to blame
}

func (r *Error) Error() string {
	if r.Cause == nil {
		return r.Reason
	}
	return r.Reason + ": " + r.Cause.Error()
}

func (r *Error) Unwrap() error { return r.Cause }

// Errors that several routes return.
var (
	ErrNotFound  = Errorf(http.StatusNotFound, "Not found")
	ErrEmptyBody = Errorf(http.StatusBadRequest, "The request entity cannot be empty.")
)

// Errorf makes an error that answers with the status and the sentence.
func Errorf(status int, format string, args ...any) error {
	return &Error{Status: status, Reason: fmt.Sprintf(format, args...)}
}

// asError finds the answer to an error: its own, or the table's.
func asError(err error) *Error {
	if r := (*Error)(nil); errors.As(err, &r) {
		return r
	}
	v := mappingFor(err)
	if w := (*edge.HintError)(nil); errors.As(err, &w) {
		v.reason = w.Hint
	}
	return &Error{Status: v.status, Reason: v.reason, Cause: err}
}

func mappingFor(err error) errorMapping {
	for _, v := range errorMappings {
		if errors.Is(err, v.err) {
			return v
		}
	}
	return internalError
}

// Reword gives an error that is of the sentinel a sentence that fits the request,
// with the table's status. Any other error, one that has its sentence, and nil stay as
// they are.
func Reword(err, sentinel error, format string, args ...any) error {
	if r := (*Error)(nil); errors.As(err, &r) || !errors.Is(err, sentinel) {
		return err
	}
	return &Error{Status: mappingFor(sentinel).status, Reason: fmt.Sprintf(format, args...), Cause: err}
}

// TopicError rewords what only needs the topic's name.
func TopicError(err error, name edge.TopicName) error {
	err = Reword(err, edge.ErrTopicNotFound, "Topic %s not found", name)
	return Reword(err, edge.ErrTerminated, "Topic %s is terminated", name)
}

// SubscriptionError rewords what needs the subscription's name too.
func SubscriptionError(err error, name edge.TopicName, subscription string) error {
	err = Reword(err, edge.ErrSubscriptionNotFound, "Subscription %s not found for topic %s", subscription, name)
	err = Reword(err, edge.ErrTopicInUse, "Subscription has active connected consumers")
	return TopicError(err, name)
}
