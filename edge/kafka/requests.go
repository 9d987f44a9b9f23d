package kafka

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/memory"
)

// requestType describes one kind of request.
type requestType struct {
	key kmsg.Key
	// The versions from min to max are advertised. Those up to unadvertised are served as well, for
	// clients that send the versions of a configured Kafka release without asking, as Sarama does.
	min, max, unadvertised int16
	handler
}

// requestTypes returns the requests that the server answers. The table names each type, because
// kmsg.RequestForKey would link all of Kafka's messages into the program.
func requestTypes() []requestType {
	return []requestType{
		// Connections and topics.
		{kmsg.ApiVersions, 0, 4, 4, handle((*conn).apiVersions)},
		{kmsg.Metadata, 0, 9, 11, handle((*conn).metadata)},

		// Producers.
		{kmsg.Produce, 0, 9, 9, handlePipelined((*conn).produce)},
		{kmsg.InitProducerID, 0, 2, 4, handle((*conn).initProducerID)},

		// Consumers.

		// Groups.
		{kmsg.FindCoordinator, 0, 3, 3, handle((*conn).findCoordinator)},
		{kmsg.JoinGroup, 0, 4, 7, handleRebalance((*conn).joinGroup)},
		{kmsg.SyncGroup, 0, 2, 5, handleRebalance((*conn).syncGroup)},
		{kmsg.Heartbeat, 0, 2, 4, handle((*conn).heartbeat)},
		{kmsg.LeaveGroup, 0, 2, 4, handle((*conn).leaveGroup)},
		{kmsg.OffsetCommit, 2, 6, 8, handle((*conn).offsetCommit)},
		{kmsg.OffsetFetch, 1, 7, 7, handleLeased((*conn).offsetFetch)},
		{kmsg.DescribeGroups, 0, 4, 5, handleLeased((*conn).describeGroups)},
		{kmsg.ListGroups, 0, 3, 4, handleLeased((*conn).listGroups)},
		{kmsg.DeleteGroups, 0, 1, 2, handle((*conn).deleteGroups)},
	}
}

// handler decodes and answers one kind of request.
type handler struct {
	newRequest func() kmsg.Request
	// serve owns lease, which covers the request.
	serve func(c *conn, ctx context.Context, req kmsg.Request, lease memory.Lease) reply
}

// reply is the outcome of a request: a response, or a function that waits for one.
type reply struct {
	response kmsg.Response
	lease    memory.Lease // covers response, and is released after the write
	wait     func(context.Context) kmsg.Response
}

// request is a pointer to the request struct T.
type request[T any] interface {
	*T
	kmsg.Request
}

// handle adapts an ordinary handler. It may block; the connection serves no other request meanwhile,
// and ctx ends when the client disconnects or the server stops. The handler must copy the byte
// slices of the request that it keeps. The connection sets the version of the response.
func handle[T any, R request[T]](f func(*conn, context.Context, R) kmsg.Response) handler {
	return handleLeased(func(c *conn, ctx context.Context, req R) (kmsg.Response, memory.Lease) {
		return f(c, ctx, req), memory.Lease{}
	})
}

// handleLeased is like handle for a handler that also returns the lease of its response's buffers.
func handleLeased[T any, R request[T]](f func(*conn, context.Context, R) (kmsg.Response, memory.Lease)) handler {
	return handler{
		newRequest: func() kmsg.Request { return R(new(T)) },
		serve: func(c *conn, ctx context.Context, req kmsg.Request, lease memory.Lease) (r reply) {
			defer lease.Release()
			r.response, r.lease = f(c, ctx, req.(R))
			return r
		},
	}
}

// handlePipelined adapts a handler that takes over the request's lease and returns before its work
// is complete. The connection keeps reading, and calls each wait exactly once, in request order, on
// another goroutine. If wait is nil or returns nil, there is no response.
func handlePipelined[T any, R request[T]](f func(*conn, context.Context, R, memory.Lease) (wait func(context.Context) kmsg.Response)) handler {
	return handler{
		newRequest: func() kmsg.Request { return R(new(T)) },
		serve: func(c *conn, ctx context.Context, req kmsg.Request, lease memory.Lease) reply {
			return reply{wait: f(c, ctx, req.(R), lease)}
		},
	}
}

// apiVersions handles ApiVersions.
func (c *conn) apiVersions(context.Context, *kmsg.ApiVersionsRequest) kmsg.Response {
	resp := kmsg.NewPtrApiVersionsResponse()
	for _, t := range c.srv.requests {
		resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: t.key.Int16(), MinVersion: t.min, MaxVersion: t.max})
	}
	return resp
}
