package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	// reachGracePeriod is how long Reach keeps trying while no member is listening. It allows for a
	// member that is just starting.
	reachGracePeriod = time.Second

	// hedgeDelay is how long one member may take to return its status before the other members are
	// queried too. A member that is powered off delays a command by this much.
	hedgeDelay = 100 * time.Millisecond

	// leaderStatusTimeout is how long to wait for other members' status after one member reports
	// that it has no leader. It exceeds the one second that a member waits for a leader before it
	// responds.
	leaderStatusTimeout = 1500 * time.Millisecond
)

var (
	errNoListener         = errors.New("no member is listening")
	errNoValidCertificate = errors.New("no member presents a valid certificate")
)

// Reach checks connectivity and returns nil once a member responds. Later requests go to that
// member. Reach prefers a member that knows the leader.
//
// If no member is listening or has a valid certificate, Reach returns ErrUnavailable after a
// second, whereas other calls retry until their context ends. Interactive programs should call it
// first, to fail fast. A gateway responds without contacting its clusters.
func (c *Client) Reach(ctx context.Context) error {
	_, err := internalClient{c}.Reach(ctx)
	return err
}

func (c internalClient) Reach(ctx context.Context) (*dmtv1.StatusResponse, error) {
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	began := time.Now()
	return callUnaryFunc(ctx, c.Client, func(ctx context.Context, inUse *member) (*dmtv1.StatusResponse, error) {
		res, err := c.conn.fetchStatusFromAnyMember(ctx, inUse, inUse, api.ContactNone)
		if isConnectError(err) && time.Since(began) > reachGracePeriod {
			cause := errNoListener
			if isTLSError(err) {
				cause = errNoValidCertificate
			}
			giveUp(cause)
		}
		return res, err
	})
}

// isConnectError reports whether err shows that the request was never sent: the connection was
// refused, the host is unreachable, or TLS verification failed.
func isConnectError(err error) bool {
	if isTLSError(err) {
		return true
	}
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial" && !op.Timeout()
}

// isTLSError reports whether err shows that the server has no valid certificate or does not use
// TLS.
func isTLSError(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.Is(err, http.ErrSchemeMismatch)
}

// fetchStatusFromAnyMember requests the cluster status from one member. If that member is slow,
// fails or has no leader, all other members are queried concurrently. It returns the first response
// that names a leader, and switches the client to the member that sent it. A gateway needs no leader,
// and contact selects the clusters that it asks.
func (c *clusterConn) fetchStatusFromAnyMember(
	ctx context.Context, firstChoice, inUse *member, contact string,
) (*dmtv1.StatusResponse, error) {
	type response struct {
		from *member
		res  *dmtv1.StatusResponse
		err  error
	}
	all := c.members.members
	if !slices.Contains(all, inUse) {
		// The member in use may be one whose address was not passed to New.
		all = append(slices.Clip(all), inUse)
	}
	responses := make(chan response, len(all))
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	waiting := 0
	query := func(m *member) {
		waiting++
		wg.Go(func() {
			res, err := m.Status(ctx, &dmtv1.StatusRequest{Clusters: &contact})
			responses <- response{m, res, err}
		})
	}
	queryOthers := sync.OnceFunc(func() {
		for _, m := range all {
			if m != firstChoice {
				query(m)
			}
		}
	})
	query(firstChoice)
	timer := time.NewTimer(hedgeDelay)
	defer timer.Stop()
	var leaderless *dmtv1.StatusResponse
	var failure error
	for waiting > 0 {
		select {
		case a := <-responses:
			waiting--
			switch {
			case a.err != nil && (failure == nil || isConnectError(failure)):
				failure = a.err
			case a.err != nil:
			case a.res.GetLeaderId() != "" || a.res.GetGateway() != nil:
				if a.from != firstChoice {
					c.members.switchTo(a.from)
				}
				return a.res, nil
			case leaderless == nil:
				leaderless = a.res
				timer.Reset(leaderStatusTimeout)
			}
		case <-timer.C:
			if leaderless != nil {
				return leaderless, nil
			}
		}
		queryOthers()
	}
	if leaderless != nil {
		return leaderless, nil
	}
	return nil, failure
}
