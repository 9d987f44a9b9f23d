package admin

import (
	"context"
	"net"
	"net/http"

	"wayside/edge"
)

// limit makes a listener that has at most n connections open at once. HTTP has no login that
// lasts, so they stay in the lobby for as long as they live; idle ones end by themselves.
func limit(l net.Listener, n int, complaints *edge.Complaints) net.Listener {
	open, end := context.WithCancel(context.Background())
	return &limited{l, edge.NewLobby(n, complaints), open, end}
}

type limited struct {
	net.Listener
	lobby *edge.Lobby
	open  context.Context // ends with the listener, so that nobody waits for room for ever
	end   context.CancelFunc
}

// Accept waits for a connection that there is room for.
func (l *limited) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if leave := l.lobby.Enter(l.open, c); leave != nil {
			return &counted{c, leave}, nil
		}
	}
}

// Close lets a waiting Accept go.
func (l *limited) Close() error {
	defer l.end()
	return l.Listener.Close()
}

// counted gives its room back.
type counted struct {
	net.Conn
	leave func()
}

// Close may be called by several.
func (c *counted) Close() error {
	defer c.leave()
	return c.Conn.Close()
}

// browserConnections are as many as one browser keeps open.
const browserConnections = 6

func (s *Server) count(_ net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		s.open.Add(1)
	case http.StateClosed:
		s.open.Add(-1)
	}
}
