package server

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// invalidFieldOf returns the field of an input error, or else the text of the error.
func invalidFieldOf(err error) string {
	if input, ok := errors.AsType[*window.InputError](err); ok {
		return input.Field
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// tokenRequest asks for a token with a new secret.
func tokenRequest(name, role string) *dmtv1.SetTokenRequest {
	hash := tokens.Hash(tokens.New())
	return &dmtv1.SetTokenRequest{Token: &dmtv1.Token{Name: name, Role: role}, SecretSha256: hash[:]}
}

func wantErrorReason(t *testing.T, call string, err error, want string) {
	t.Helper()
	detail, _ := api.FromError(err)
	if detail.GetReason() != want || (err == nil) != (want == "") {
		t.Errorf("%s = %v, want the reason %q", call, err, want)
	}
}

// A token must not seem to have a limit that nothing enforces.
func TestValidateNewToken_ChecksRoleScopeAndExpiry(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	f := func(token *dmtv1.Token, wantField string) {
		t.Helper()
		token.Name = "name"
		if _, err := validateNewToken(token, now); invalidFieldOf(err) != wantField {
			t.Errorf("validateNewToken(%v) = %v, want the invalid field %q", token, err, wantField)
		}
	}
	some := []string{"web*"}

	f(&dmtv1.Token{Role: tokens.RoleMetrics}, "")
	f(&dmtv1.Token{Role: "root"}, "token.role")

	f(&dmtv1.Token{Role: tokens.RoleRead, Metrics: some}, "")
	f(&dmtv1.Token{Role: tokens.RoleAdmin, Metrics: some}, "token.metrics")
	f(&dmtv1.Token{Role: tokens.RoleMetrics, Metrics: some}, "token.metrics")

	f(&dmtv1.Token{Role: tokens.RoleWrite, Metrics: some, Nodes: some}, "")
	f(&dmtv1.Token{Role: tokens.RoleRead, Nodes: some}, "token.nodes")
	f(&dmtv1.Token{Role: tokens.RoleAdmin, Nodes: some}, "token.nodes")

	f(&dmtv1.Token{Role: tokens.RoleRead, Expires: timestamppb.New(now.Add(time.Millisecond))}, "")
	f(&dmtv1.Token{Role: tokens.RoleRead, Expires: timestamppb.New(now)}, "token.expires")
	f(&dmtv1.Token{Role: tokens.RoleRead, Expires: timestamppb.New(time.Unix(0, 0))}, "token.expires") // stored as "never"
}

func TestSetToken_RotatesOnlyAnExistingTokenAndOnlyOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		set := func(r *dmtv1.SetTokenRequest) error {
			_, err := srv.setToken(t.Context(), r, false)
			return err
		}
		rotate := tokenRequest("admin", "")
		rotate.Rotate = true

		wantErrorReason(t, "rotating no token", set(rotate), api.ReasonUnknownToken)
		wantErrorReason(t, "creating the token", set(tokenRequest("admin", tokens.RoleAdmin)), "")
		original := srv.raftNode.Store().Tokens()[0].Secrets[0].Hash

		rotate.KeepOld = "a while"
		if err := set(rotate); invalidFieldOf(err) != "keep_old" {
			t.Errorf("rotating with an invalid keep_old = %v, want an error in that field", err)
		}

		rotate.KeepOld = "1h"
		wantErrorReason(t, "rotating", set(rotate), "")
		wantErrorReason(t, "retrying the rotation", set(rotate), "")
		if secrets := srv.raftNode.Store().Tokens()[0].Secrets; len(secrets) != 2 || secrets[0].Hash != original {
			t.Errorf("secrets after the retry = %x, want the original and the new one", secrets)
		}

		rotate.Token.Expires = timestamppb.New(time.Now().Add(time.Hour))
		wantErrorReason(t, "rotating to the same secret with another expiry", set(rotate), api.ReasonConflict)
	})
}

func TestTokens_AlwaysIncludeAValidAdmin(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		create := func(r *dmtv1.SetTokenRequest, want string) {
			t.Helper()
			_, err := srv.setToken(t.Context(), r, false)
			wantErrorReason(t, fmt.Sprintf("setToken(%v)", r.GetToken()), err, want)
		}
		revoke := func(name string, last bool, want string) {
			t.Helper()
			_, err := srv.revokeToken(t.Context(), &dmtv1.RevokeTokenRequest{Name: name, Last: last})
			wantErrorReason(t, fmt.Sprintf("revokeToken(%s, last: %v)", name, last), err, want)
		}

		create(tokenRequest("reader", tokens.RoleRead), api.ReasonLastAdmin)
		create(tokenRequest("first", tokens.RoleAdmin), "")
		create(tokenRequest("reader", tokens.RoleRead), "")
		revoke("first", false, api.ReasonLastAdmin)
		revoke("first", true, api.ReasonLastAdmin)

		create(tokenRequest("second", tokens.RoleAdmin), "")
		revoke("first", false, "")

		expiring := tokenRequest("expired", tokens.RoleAdmin)
		expiring.Token.Expires = timestamppb.New(time.Now().Add(time.Second))
		create(expiring, "")
		time.Sleep(time.Second)
		revoke("second", false, api.ReasonLastAdmin)

		// Without tokens, the cluster is open to every client.
		revoke("expired", false, "")
		revoke("reader", false, "")
		revoke("second", false, api.ReasonLastAdmin)
		revoke("second", true, "")
	})
}

// The state machine ignores a token beyond the limit, so the leader must not report it as created.
func TestSetToken_LimitsTheNumberOfTokens(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		for i := range storage.MaxTokens {
			if _, err := srv.setToken(t.Context(), tokenRequest(fmt.Sprint(i), tokens.RoleAdmin), false); err != nil {
				t.Fatalf("setToken(%d) = %v, want nil", i, err)
			}
		}

		_, err := srv.setToken(t.Context(), tokenRequest("extra", tokens.RoleAdmin), false)
		wantErrorReason(t, "setToken beyond the limit", err, api.ReasonTooMany)

		_, err = srv.setToken(t.Context(), tokenRequest("0", tokens.RoleAdmin), true)
		wantErrorReason(t, "replacing a token at the limit", err, "")
	})
}
