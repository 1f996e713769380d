package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/reload"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

func TestIdentity_KeepsOldCertificateUntilNewOneIsValid(t *testing.T) {
	synctest.Test(t, testCertificateRenewal)
}

func testCertificateRenewal(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(CreateCA(dir, "test"))
	must(MakeMember(dir, "a", []string{"localhost"}, time.Hour))
	must(MakeMember(dir, "b", []string{"localhost"}, 2*time.Hour))
	p, err := Open(Files{file("a.crt"), file("a.key"), file(AuthorityCert)})
	must(err)
	at := func(step string, want time.Duration, wantValid bool) {
		t.Helper()
		time.Sleep(reload.Interval)
		end, err := p.Expiry(), p.Err()
		if (err == nil) != wantValid || time.Until(end).Round(time.Hour) != want {
			t.Errorf("%s: a certificate for %v, %v; want one for %v", step, time.Until(end), err, want)
		}
	}
	at("at first", time.Hour, true)
	must(os.Rename(file("b.key"), file("a.key")))
	at("with a key alone", time.Hour, false)
	must(os.Rename(file("b.crt"), file("a.crt")))
	at("with both", 2*time.Hour, true)

	// A member must not load a certificate that other members would reject.
	must(p.CheckMember("localhost:7171"))
	must(MakeMember(dir, "a", []string{"elsewhere"}, 3*time.Hour))
	at("with another member's certificate", 2*time.Hour, false)
	must(MakeClient(dir, "a", 3*time.Hour))
	at("with a client certificate", 2*time.Hour, false)
	must(MakeMember(dir, "a", []string{"localhost"}, 3*time.Hour))
	at("with its own", 3*time.Hour, true)
}

// A paused process accepts connections, but never responds.
func TestDial_HandshakeTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, err := new(Identity).initialLoad(func(fileContents) (credentials, error) { return credentials{}, nil })
		if err != nil {
			t.Fatal(err)
		}
		mine, paused := net.Pipe()
		defer paused.Close()
		go io.Copy(io.Discard, paused)
		dial := p.Dial(func(context.Context, string) (net.Conn, error) { return mine, nil })
		if _, err := dial(context.Background(), "localhost:7171"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("dial: %v, want a deadline error", err)
		}
	})
}

func TestOpen_RejectsUnusableCertificates(t *testing.T) {
	mine, other := t.TempDir(), t.TempDir()
	for _, dir := range []string{mine, other} {
		if err := CreateCA(dir, "test"); err != nil {
			t.Fatal(err)
		}
		if err := MakeClient(dir, "c", time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	if err := MakeClient(mine, "late", -time.Minute); err != nil {
		t.Fatal(err)
	}
	f := func(cert, key, ca string, wantOK bool) {
		t.Helper()
		if _, err := Open(Files{cert, key, ca}); (err == nil) != wantOK {
			t.Errorf("Open(%s, %s, %s) = %v", cert, key, ca, err)
		}
	}
	in := filepath.Join
	f(in(mine, "c.crt"), in(mine, "c.key"), in(mine, AuthorityCert), true)
	f(in(mine, "c.crt"), in(mine, "c.key"), in(other, AuthorityCert), false)
	f(in(mine, "c.crt"), in(other, "c.key"), in(mine, AuthorityCert), false)
	f(in(mine, "late.crt"), in(mine, "late.key"), in(mine, AuthorityCert), false)
	f(in(mine, "c.crt"), in(mine, "c.key"), in(mine, "c.key"), false)
	f(in(mine, "c.crt"), "", in(mine, AuthorityCert), false)
	f(in(mine, "c.crt"), in(mine, "c.key"), "", false)

	// Some editors add a byte order mark, directly before the first certificate.
	text, err := os.ReadFile(in(mine, AuthorityCert))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(in(mine, "marked"), append([]byte("\ufeff"), text...), 0o600); err != nil {
		t.Fatal(err)
	}
	f(in(mine, "c.crt"), in(mine, "c.key"), in(mine, "marked"), true)

	// A client with a token needs no certificate, but a member does.
	f("", "", in(mine, AuthorityCert), true)
	f("", "", in(mine, "c.key"), false)
	p, err := Open(Files{CA: in(mine, AuthorityCert)})
	if err != nil {
		t.Fatal(err)
	}
	if err := p.CheckMember("localhost:7171"); err == nil {
		t.Error("CheckMember accepts a member without a certificate")
	}
}

func TestCheckMember_NeedsBothUsages(t *testing.T) {
	dir := t.TempDir()
	if err := CreateCA(dir, "test"); err != nil {
		t.Fatal(err)
	}
	ca, err := tls.LoadX509KeyPair(filepath.Join(dir, AuthorityCert), filepath.Join(dir, AuthorityKey))
	if err != nil {
		t.Fatal(err)
	}
	f := func(name string, wantOK bool, usages ...x509.ExtKeyUsage) {
		t.Helper()
		template := &x509.Certificate{
			Subject: pkix.Name{OrganizationalUnit: []string{Member}}, DNSNames: []string{"localhost"},
			NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: usages,
		}
		if err := writeKeyPair(dir, name, template, &ca); err != nil {
			t.Fatal(err)
		}
		p, err := Open(Files{filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"), filepath.Join(dir, AuthorityCert)})
		if err != nil {
			t.Fatal(err)
		}
		if err := p.CheckMember("localhost:1"); (err == nil) != wantOK {
			t.Errorf("usages %v: %v", usages, err)
		}
	}
	f("both", true, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
	f("any", true, x509.ExtKeyUsageAny)
	f("none", true)
	f("client", false, x509.ExtKeyUsageClientAuth)
}

func TestServerConfig_ResumesNoSessionOfAReplacedCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, next := newCA(t), newCA(t)
		for _, d := range []string{dir, next} {
			if err := MakeMember(d, "m", []string{"localhost"}, time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		id, err := Open(Files{filepath.Join(dir, "m.crt"), filepath.Join(dir, "m.key"), filepath.Join(dir, AuthorityCert)})
		if err != nil {
			t.Fatal(err)
		}

		server, client := ServerConfig(id, nil, nil), id.Client()
		client.ServerName = "localhost"
		client.InsecureSkipVerify = true
		client.ClientSessionCache = tls.NewLRUClientSessionCache(1)

		var network memnet.Network
		l, _ := network.Listen("localhost:0")
		resumes := func() bool {
			far, _ := network.Dial(t.Context(), l.Addr().String())
			near, _ := l.Accept()
			go io.Copy(io.Discard, tls.Client(far, client))
			conn := tls.Server(near, server)
			defer conn.Close()
			defer synctest.Wait() // for the client to store its ticket
			return conn.Handshake() == nil && conn.ConnectionState().DidResume
		}

		resumes()
		if !resumes() {
			t.Error("the second connection does not resume the session")
		}

		if err := errors.Join(os.RemoveAll(dir), os.Rename(next, dir)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(reload.Interval)
		if resumes() {
			t.Error("the session is resumed after the CA was replaced")
		}
	})
}
