package server

import (
	"context"
	"encoding/hex"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
)

// resetEvery is how often a member looks into its directory for a reset.
const resetEvery = time.Second

// grantResets makes the tokens that are asked for in the member's directory, until the
// server ends.
func (s *Server) grantResets(dir string) {
	tick := time.NewTicker(resetEvery)
	defer tick.Stop()
	var said string
	for {
		select {
		case <-s.ending.Done():
			return
		case <-tick.C:
		}
		err := s.grantReset(dir)
		switch {
		case err == nil:
			said = ""
		case err.Error() != said:
			said = err.Error()
			s.log.Warn("no token made by reset yet", "error", err)
		}
	}
}

func (s *Server) grantReset(dir string) error {
	r, err := tokens.PendingReset(dir)
	if r == nil || err != nil {
		return err
	}
	hash, err := hex.DecodeString(r.Hash)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ending, forward.RetryTimeout)
	defer cancel()
	ask := &dmtv1.PeerResetTokenRequest{Name: r.Name, SecretSha256: hash}
	if s.node.IsLeader() {
		_, err = peerService{s}.ResetToken(ctx, connect.NewRequest(ask))
	} else {
		var c *peer.Clients
		if c, err = s.peers.Clients(s.forwarder.Leader().Address); err == nil {
			_, err = c.Peer.ResetToken(ctx, connect.NewRequest(ask))
		}
	}
	if err != nil {
		return err
	}
	s.log.Warn("token of an admin made, as asked for in the member's directory", "name", r.Name)
	return tokens.EndReset(dir)
}

// ResetToken makes the token of an admin for a member in whose directory it was asked
// for, in place of any other of its name. Only the leader answers.
func (p peerService) ResetToken(ctx context.Context, req *connect.Request[dmtv1.PeerResetTokenRequest]) (*connect.Response[dmtv1.PeerResetTokenResponse], error) {
	_, err := p.setToken(ctx, &dmtv1.SetTokenRequest{Token: &dmtv1.Token{Name: req.Msg.GetName(), Role: tokens.RoleAdmin}, SecretSha256: req.Msg.GetSecretSha256()}, true)
	if err != nil {
		return nil, p.errs.Map(err)
	}
	return connect.NewResponse(&dmtv1.PeerResetTokenResponse{}), nil
}
