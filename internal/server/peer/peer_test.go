package peer

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestPool_LogsACertificateErrorOnce(t *testing.T) {
	var log bytes.Buffer
	var dialErr error
	p := NewPool(slog.New(slog.NewTextHandler(&log, nil)), func(context.Context, string) (net.Conn, error) { return nil, dialErr })
	defer p.Close()
	f := func(err error, wantLines int) {
		t.Helper()
		dialErr = err
		if _, got := p.Hello(t.Context(), "127.0.0.1:2", raftfsm.Hello{}); !errors.Is(got, err) {
			t.Errorf("Hello = %v, want %v", got, err)
		}
		if got := strings.Count(log.String(), "\n"); got != wantLines {
			t.Errorf("%d log lines after %v, want %d", got, err, wantLines)
		}
	}
	untrusted := &tls.CertificateVerificationError{Err: errors.New("unknown CA")}
	f(net.ErrClosed, 0)
	f(untrusted, 1)
	f(untrusted, 1)
}

func TestPool_BoundsItsCache(t *testing.T) {
	p := NewPool(nil, nil)
	for port := range maxCachedAddresses + 1 {
		if _, err := p.Clients(fmt.Sprint("127.0.0.1:", port)); err != nil || len(p.clientsByAddress) > maxCachedAddresses {
			t.Fatalf("Clients = %v with %d cached, want at most %d", err, len(p.clientsByAddress), maxCachedAddresses)
		}
	}
	if _, err := p.Clients("no-port"); err == nil {
		t.Error("Clients accepted an address without a port")
	}
}

func TestVerification_KeepsTheNumberOfUnlistedDamage(t *testing.T) {
	want := raftfsm.MemberVerification{Damaged: []raftfsm.Damage{{Table: "rows", Key: "k", Error: "checksum"}}, MoreDamaged: 7}
	if got := verificationFromProto(VerificationToProto(&want)); got.MoreDamaged != 7 || !slices.Equal(got.Damaged, want.Damaged) {
		t.Errorf("round trip = %+v, want %+v", got, want)
	}
}
