package transport

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// connect dials from a member with one handshake to a member with another.
func connect(t *testing.T, ours, theirs Handshake) (server *Layer, out net.Conn, err error) {
	t.Helper()
	server, addr := serveLayer(t, fakeMember{cluster: "c1", id: "b@2", handshake: theirs})
	member := fakeMember{cluster: "c1", id: "a@1", handshake: ours}
	client := NewLayer("127.0.0.1:1", member, network.Dial, testQueueDelay)
	t.Cleanup(func() { client.Close() })
	out, err = client.Dial(Endpoint("b@2", addr), 0)
	return server, out, err
}

func sampleHandshake() Handshake {
	return Handshake{Epoch: "e2", Committed: Fingerprint{7, 2, 0xab}, Tail: []Fingerprint{{8, 2, 1}, {9, 3, 2}}}
}

func TestHandshake_HeadersArePinned(t *testing.T) {
	want := [][2]string{{"Dmt-History", "e2"}, {"Dmt-Committed", "7 2 000000ab"}, {"Dmt-Tail", "8 2 00000001,9 3 00000002"}}
	if got := sampleHandshake().headers(); !slices.Equal(got, want) {
		t.Errorf("headers = %q, want %q", got, want)
	}
}

func TestParseHandshake_ChecksItsInput(t *testing.T) {
	for _, name := range []string{headerCommitted, headerTail} {
		if _, err := parseHandshake(http.Header{name: {"1 x"}}); err == nil {
			t.Errorf("a malformed %s is accepted", name)
		}
	}
	hs, err := parseHandshake(http.Header{headerTail: {strings.Repeat("1 1 1,", 2*MaxTail) + "1 1 1"}})
	if err != nil || len(hs.Tail) != MaxTail {
		t.Errorf("a long tail has %d entries, %v, want %d", len(hs.Tail), err, MaxTail)
	}
}

func TestLayer_RejectionCarriesThePeersHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, err := connect(t, Handshake{}, sampleHandshake())
		if err == nil || errors.As(err, new(*rejectionError)) || !strings.Contains(err.Error(), "e2") {
			t.Errorf("Dial = %v, want the local member's verdict on epoch e2", err)
		}
	})
}

func TestLayer_DisconnectAffectsOnePeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, out, err := connect(t, sampleHandshake(), sampleHandshake())
		if err != nil {
			t.Fatal(err)
		}
		f := func(peer raft.ServerID, want error) {
			t.Helper()
			server.Disconnect(peer)
			out.SetDeadline(time.Now().Add(time.Second))
			if _, err := out.Read(make([]byte, 1)); !errors.Is(err, want) {
				t.Errorf("Read after Disconnect(%s) = %v, want %v", peer, err, want)
			}
		}
		f("c@3", os.ErrDeadlineExceeded)
		f("a@1", io.EOF)
	})
}
