package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// secretProbeTimeout is how long the first token waits for one member. A smaller value takes a busy member for a stopped one.
const secretProbeTimeout = time.Second

// defaultSecretDialer connects members that have only Options.DefaultSecret.
type defaultSecretDialer struct {
	dialPlain, dialSecret func(context.Context, string) (net.Conn, error)
	node                  atomic.Pointer[raftfsm.Node] // nil while the node opens, during which it already dials
}

// dial uses plain text only if the peer lacks the secret and the cluster has no tokens.
func (d *defaultSecretDialer) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := d.dialSecret(ctx, address)
	if !lacksSecret(err) {
		return conn, err
	}
	if node := d.node.Load(); node != nil && len(node.Store().Tokens()) > 0 {
		return nil, fmt.Errorf("%w; %s", err, auth.SharedSecretRule)
	}
	return d.dialPlain(ctx, address)
}

// checkMembers rejects the first token if it would cut off a running member.
func (d *defaultSecretDialer) checkMembers(ctx context.Context, members []raftfsm.Member) error {
	for _, m := range members {
		probeCtx, cancel := context.WithTimeout(ctx, secretProbeTimeout)
		conn, err := d.dialSecret(probeCtx, m.Address)
		cancel()

		if err == nil {
			_ = conn.Close() // only the handshake matters
		} else if lacksSecret(err) {
			return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonConflict, "", ""),
				"the first token would cut off member %q at %s: %s", m.ID, m.Address, auth.SharedSecretRule)
		}
	}
	return nil
}

// lacksSecret reports whether a failed handshake proves that the peer has no secret, or another one.
func lacksSecret(err error) bool {
	return errors.As(err, new(tls.RecordHeaderError)) || errors.As(err, new(*tls.CertificateVerificationError))
}
