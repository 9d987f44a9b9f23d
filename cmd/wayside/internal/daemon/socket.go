package daemon

import (
	"context"
	"net"
	"net/http"
	"os"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
)

// localTokenLifetime is the time that a local command has to connect with its token.
const localTokenLifetime = time.Minute

// listenSocket returns the Unix socket for local commands, or nil if the file system cannot hold one.
func (s *server) listenSocket(dir *host.DataDir) net.Listener {
	path := host.SocketPath(dir.Path)
	socket, err := host.ListenSocket(path)
	if err != nil {
		s.log.Warn(
			"failed to create the local socket; commands use listen.admin, and need --user if auth.enabled is set",
			"path", path, "err", exit.NetCause(err))
		return nil
	}

	s.push("socket", func(context.Context) error {
		_ = os.Remove(path) // The next start replaces it.
		return nil
	})

	return socket
}

// Endpoint GET /local-login (superuser): Only on the local socket. Returns a Pulsar `url`, and a `token` that opens
// connections for a minute.

// localLogin returns the address and the token with which a client of the socket can use the Pulsar protocol.
func (nw network) localLogin(r *http.Request) (any, error) {
	if !rest.IsLocal(r) {
		return nil, rest.Errorf(http.StatusForbidden, "This endpoint is served only on the local socket")
	}

	var login console.LocalLogin
	if l := nw.listeners["listen.pulsar"]; l != nil {
		login.URL = config.LocalURL("pulsar", l.Addr().String())
	} else {
		login.URL = config.LocalURL("pulsar+ssl", nw.listeners["listen.pulsar_tls"].Addr().String())
		if certificate := nw.inbound.Certificate(); certificate != nil {
			login.Certificate = certificate.Raw
		}
	}

	if nw.inbound.Sessions != nil {
		login.Token = nw.inbound.Sessions.Start(edge.Identity{Role: edge.LocalPrincipal}, localTokenLifetime)
	}

	return login, nil
}
