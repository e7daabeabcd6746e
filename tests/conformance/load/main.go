// Command load writes small values to one etcd member at a steady rate, until its standard input
// is closed. It then prints the numbers of successful and of failed writes.
//
// The scenarios are built without optimization, and would need half a core for the same load.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	writers = 50
	// The same request timeout as the witness uses.
	timeout = 10 * time.Second
)

var value = strings.Repeat("x", 256)

func main() {
	var files transport.TLSInfo
	endpoint := flag.String("endpoint", "", "the member's client URL")
	rate := flag.Int("rate", 1000, "writes per second")
	flag.StringVar(&files.TrustedCAFile, "ca", "", "the file of etcd's CA")
	flag.StringVar(&files.CertFile, "cert", "", "the file of the client certificate")
	flag.StringVar(&files.KeyFile, "key", "", "the file of its key")
	flag.Parse()

	tls, err := files.ClientConfig()
	if err != nil {
		log.Fatal(err)
	}
	// One client, because the operator would take many connections for an API server without a relay.
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, TLS: tls})
	if err != nil {
		log.Fatal(err)
	}

	var isStopped atomic.Bool
	var written, failed atomic.Int64
	var running sync.WaitGroup
	period := time.Second * writers / time.Duration(*rate)
	for writer := range writers {
		running.Go(func() {
			// Late writes are still sent.
			for due := time.Now(); !isStopped.Load(); due = due.Add(period) {
				time.Sleep(time.Until(due))
				if put(client, fmt.Sprintf("load/%d", writer)) == nil {
					written.Add(1)
				} else {
					failed.Add(1)
				}
			}
		})
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	isStopped.Store(true)
	running.Wait()
	fmt.Println(written.Load(), failed.Load())
}

func put(client *clientv3.Client, key string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := client.Put(ctx, key, value)
	return err
}
