package server_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

func TestToken_ExpiryAndRenewal(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startReady(t, server.Options{})
		a, options := newAuthClient(t, srv.Addr(), nil), clientOptions(t, nil)
		options.Token = a.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		c, err := client.New([]string{srv.Addr()}, options)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())
		expires := time.Now().Add(100 * time.Second)
		old, err := c.CreateToken(t.Context(), client.Token{Name: "scraper", Role: "metrics", Expires: expires})
		if err != nil {
			t.Fatal(err)
		}
		f := func(left time.Duration, want string) {
			t.Helper()
			time.Sleep(time.Until(expires) - left)
			st, err := c.Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if slices.Contains(st.Alarms, "expiry") != (want != "") || want != "" && !strings.Contains(st.AlarmDetails[0].Text, want) {
				t.Errorf("alarms with %v left: %v, want %q", left, st.AlarmDetails, want)
			}
			if got := metricValue(t, srv, "dmt_credential_expiry_seconds", "kind", "token"); got != float64(expires.Unix()) {
				t.Errorf("expiry gauge = %v, want %v", got, expires.Unix())
			}
		}
		f(21*time.Second, "")
		f(19*time.Second, `"scraper" expires`)
		f(-time.Second, `"scraper" expired`)
		if secret, err := c.RotateToken(t.Context(), "scraper", time.Hour); secret != "" || !errors.As(err, new(*client.RefusedError)) {
			t.Errorf("RotateToken of an expired token = %q, %v, want a rejection", secret, err)
		}
		if secret, err := c.RenewToken(t.Context(), "scraper", time.Hour, expires); secret != "" || !errors.As(err, new(*client.RefusedError)) {
			t.Errorf("RenewToken into the past = %q, %v, want a rejection", secret, err)
		}
		expires = time.Now().Add(20 * time.Second)
		renewed, err := c.RenewToken(t.Context(), "scraper", time.Hour, expires)
		if err != nil {
			t.Fatal(err)
		}
		f(5*time.Second, "")
		if before, after := a.withToken(old).requestDenial(t, "/metrics"), a.withToken(renewed).requestDenial(t, "/metrics"); before == "" || after != "" {
			t.Errorf("the expired secret gets %q and the new one %q, want only the first denied", before, after)
		}
	})
}
