// Package conformance tests the relay with the etcd client that the API server uses.
package conformance

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"conformance/relaytest"
)

var etcd = filepath.Join(os.Getenv("ETCD_BIN"), "etcd")

type member struct {
	url       string
	arguments []string
	process   *exec.Cmd
}

func (m *member) start(t testing.TB) {
	m.process = relaytest.Run(t, etcd, m.arguments...)
}

// startCluster starts members that are named as on the nodes n0, n1 and so on.
func startCluster(t testing.TB, size int) (members []*member, urls []string) {
	var peers []string
	for node := range size {
		port := relaytest.FreePort(t)
		name, url, peer := fmt.Sprintf("n%d-1", node), fmt.Sprintf("https://127.0.0.1:%d", port), fmt.Sprintf("http://127.0.0.1:%d", port+1)
		peers, urls = append(peers, name+"="+peer), append(urls, url)
		members = append(members, &member{url: url, arguments: []string{
			"--name", name, "--data-dir", t.TempDir(), "--listen-client-urls", url, "--advertise-client-urls", url,
			"--listen-client-http-urls", fmt.Sprintf("https://127.0.0.1:%d", relaytest.FreePort(t)),
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--client-cert-auth",
			"--trusted-ca-file", relaytest.File("ca.crt"), "--cert-file", relaytest.File("server.crt"), "--key-file", relaytest.File("server.key"),
		}})
	}
	for _, m := range members {
		m.arguments = append(m.arguments, "--initial-cluster", strings.Join(peers, ","))
		m.start(t)
	}
	return members, urls
}

func connect(t testing.TB, urls ...string) *clientv3.Client {
	files := transport.TLSInfo{TrustedCAFile: relaytest.File("ca.crt"), CertFile: relaytest.File("client.crt"), KeyFile: relaytest.File("client.key")}
	tls, err := files.ClientConfig()
	relaytest.Must(t, err)
	client, err := clientv3.New(clientv3.Config{Endpoints: urls, TLS: tls, Logger: zap.NewNop()})
	relaytest.Must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// ifUnchanged sends a write as the API server does.
func ifUnchanged(client *clientv3.Client, key string, revision int64, write clientv3.Op) (*clientv3.TxnResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 34*time.Second)
	defer cancel()
	return client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).Then(write).Else(clientv3.OpGet(key)).Commit()
}
