package client

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// What a Token may be for.
const (
	RoleRead    = tokens.RoleRead    // questions, lists and pages
	RoleWrite   = tokens.RoleWrite   // to count values
	RoleAdmin   = tokens.RoleAdmin   // everything
	RoleMetrics = tokens.RoleMetrics // the figures of members, for a monitoring system
)

// Token says what those may do who send its secret. The cluster knows no secret, only
// their hashes. While it has no token, everybody may do everything.
type Token struct {
	Name string // by the rules of nodes
	Role string // one of the Role words

	// Metrics and Nodes are patterns, such as "web-*", to which the token is limited.
	// Empty is all. Metrics are meant by their names without labels. They are for the
	// roles read and write, Nodes for write.
	Metrics, Nodes []string

	Created time.Time // by the cluster; CreateToken ignores it
	Expires time.Time // zero for never

	// OldSecretExpires is until when the secret before the newest is valid; zero where
	// there is none.
	OldSecretExpires time.Time
}

// Tokens lists the tokens of the cluster by name.
func (c *Client) Tokens(ctx context.Context) ([]Token, error) {
	r, err := ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[dmtv1.TokensResponse], error) {
		return m.Tokens(ctx, connect.NewRequest(&dmtv1.TokensRequest{}))
	})
	var list []Token
	for _, t := range r.GetTokens() {
		list = append(list, Token{
			Name: t.GetName(), Role: t.GetRole(), Metrics: t.GetMetrics(), Nodes: t.GetNodes(),
			Created: timeFrom(t.GetCreated()), Expires: timeFrom(t.GetExpires()), OldSecretExpires: timeFrom(t.GetOldSecretExpires()),
		})
	}
	return list, err
}

// CreateToken makes a token and returns its secret, which nobody can be told again. The
// first token of a cluster has to be an admin's.
//
// With ErrUnavailable, and when ctx is cancelled, the token may have been made or not:
// Tokens says it. The secret that comes with such an error is then the token's.
func (c *Client) CreateToken(ctx context.Context, t Token) (secret string, err error) {
	p := &dmtv1.Token{Name: t.Name, Role: t.Role, Metrics: t.Metrics, Nodes: t.Nodes}
	if !t.Expires.IsZero() {
		p.Expires = timestamppb.New(t.Expires)
	}
	return c.setToken(ctx, &dmtv1.SetTokenRequest{Token: p})
}

// RotateToken gives a token another secret and returns it. The one before stays valid for
// keepOld, which gives its users time to change; any older one ends at once. An error is
// as that of CreateToken. The expiry stays unchanged, so an expired token is refused.
func (c *Client) RotateToken(ctx context.Context, name string, keepOld time.Duration) (secret string, err error) {
	return c.rotateToken(ctx, &dmtv1.Token{Name: name}, keepOld)
}

// RenewToken is RotateToken with a new expiry, which applies to the new secret only. It
// also works for an expired token, and resets Token.Created.
func (c *Client) RenewToken(ctx context.Context, name string, keepOld time.Duration, expires time.Time) (secret string, err error) {
	// A leader of an earlier release would rotate the token and ignore the expiry.
	st, err := c.Status(ctx)
	if err != nil {
		return "", err
	}
	if st.LeaderID != "" && st.ClusterFormat == 0 {
		return "", &RefusedError{Reason: api.ReasonMemberTooOld, Field: "expires", Message: "cannot change until all members are upgraded"}
	}
	return c.rotateToken(ctx, &dmtv1.Token{Name: name, Expires: timestamppb.New(expires)}, keepOld)
}

func (c *Client) rotateToken(ctx context.Context, t *dmtv1.Token, keepOld time.Duration) (secret string, err error) {
	if keepOld < 0 {
		return "", &RefusedError{Reason: ReasonRange, Field: "keep_old", Message: "is negative"}
	}
	return c.setToken(ctx, &dmtv1.SetTokenRequest{Token: t, Rotate: true, KeepOld: window.FormatDuration(keepOld)})
}

// setToken makes the secret here, so that it never travels, and once, so that a repeated
// request sets the same.
func (c *Client) setToken(ctx context.Context, r *dmtv1.SetTokenRequest) (string, error) {
	secret := tokens.New()
	hash := tokens.Hash(secret)
	r.SecretSha256 = hash[:]
	_, err := ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[dmtv1.Token], error) {
		return m.SetToken(ctx, connect.NewRequest(r))
	})
	if err == nil || errors.Is(err, errEnded) {
		return secret, err
	}
	// The first token of a cluster shuts out whoever made it, if the answer was lost.
	if e := (*RefusedError)(nil); errors.As(err, &e) && e.Reason == api.ReasonNeedsCredentials {
		if _, shut := ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[dmtv1.TokensResponse], error) {
			r := connect.NewRequest(&dmtv1.TokensRequest{})
			r.Header().Set("Authorization", "Bearer "+secret)
			return m.Tokens(ctx, r)
		}); shut == nil {
			return secret, nil
		}
	}
	return "", err
}

// RevokeToken ends a token at once. The last one is only revoked if last says so:
// afterwards everybody may do everything.
func (c *Client) RevokeToken(ctx context.Context, name string, last bool) error {
	_, err := ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[dmtv1.RevokeTokenResponse], error) {
		return m.RevokeToken(ctx, connect.NewRequest(&dmtv1.RevokeTokenRequest{Name: name, Last: last}))
	})
	return err
}
