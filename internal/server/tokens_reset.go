package server

import (
	"context"
	"encoding/hex"
	"errors"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
)

// tokenResetPollInterval is how often a member checks its data directory for a request to reset an
// admin token.
const tokenResetPollInterval = time.Second

// pollTokenResets creates the admin tokens that an operator requests through a file in the data
// directory dir. It runs until the server shuts down.
func (s *Server) pollTokenResets(dir string) {
	var lastLoggedErr string
	for range throttle.Ticks(s.shutdownCtx, tokenResetPollInterval) {
		err := s.applyPendingTokenReset(dir)
		switch {
		case err == nil:
			lastLoggedErr = ""
		case err.Error() != lastLoggedErr:
			lastLoggedErr = err.Error()
			s.log.Warn("admin token reset failed, will retry", "error", err)
		}
	}
}

func (s *Server) applyPendingTokenReset(dir string) error {
	r, err := tokens.PendingReset(dir)
	if r == nil || err != nil {
		return err
	}
	hash, err := hex.DecodeString(r.Hash)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.shutdownCtx, forward.RetryTimeout)
	defer cancel()
	req := &dmtv1.PeerResetTokenRequest{Name: r.Name, SecretSha256: hash}
	if s.raftNode.IsLeader() {
		_, err = peerService{s}.ResetToken(ctx, req)
	} else {
		var c *peer.Clients
		if c, err = s.peers.Clients(s.forwarder.Leader().Address); err == nil {
			_, err = c.Peer.ResetToken(ctx, req)
		}
	}
	if ce, ok := errors.AsType[*connect.Error](err); ok && ce.Code() == connect.CodeFailedPrecondition && r.Refusal == "" {
		r.Refusal = ce.Message()
		return errors.Join(err, r.Write(dir))
	}
	if err != nil {
		return err
	}
	s.log.Warn("admin token created by a reset request in the data directory", "name", r.Name)
	return tokens.EndReset(dir)
}

// ResetToken creates an admin token, replacing any token of the same name. Another member calls it
// after finding an operator's reset request in its data directory. It succeeds only on the leader.
func (p peerService) ResetToken(ctx context.Context, req *dmtv1.PeerResetTokenRequest) (*dmtv1.PeerResetTokenResponse, error) {
	_, err := p.setToken(ctx, &dmtv1.SetTokenRequest{Token: &dmtv1.Token{Name: req.GetName(), Role: tokens.RoleAdmin}, SecretSha256: req.GetSecretSha256()}, true)
	if err != nil {
		return nil, p.errMapper.Map(err)
	}
	return &dmtv1.PeerResetTokenResponse{}, nil
}
