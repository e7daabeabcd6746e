// Command bootkube makes the calls of bootkube 0.9.3's pivot step, in their order and with their
// deadlines. Like bootkube, it runs on boot etcd's node and knows nothing about the operator.
//
// Its working directory has boot-service.json and cluster.json, which it posts unchanged, and the
// API's credentials ca.crt, admin.crt and admin.key.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	clustersPath    = "/apis/etcd.database.coreos.com/v1beta2/namespaces/kube-system/etcdclusters"
	servicesPath    = "/api/v1/namespaces/kube-system/services"
	bootServicePath = servicesPath + "/bootstrap-etcd-service"

	pauseBeforeAttempt = 5 * time.Second
	waitLimit          = 300 * time.Second
	etcdTimeout        = 5 * time.Second
)

// clusterStatus has the types with which bootkube decodes the status. A field of another type ends its step.
type clusterStatus struct {
	Phase, Reason, CurrentVersion, TargetVersion string
	ControlPaused                                bool
	Size                                         int
	Conditions                                   []struct{ Type, Reason, TransitionTime string }
	Members                                      struct{ Ready, Unready []string }
}

func main() {
	server := flag.String("server", "", "URL of the API")
	secrets := flag.String("secrets", "", "directory with etcd-client.crt, etcd-client.key and etcd-client-ca.crt")
	flag.Parse()
	api := newAPIClient(*server, loadTLS("admin", "ca.crt"))
	etcdTLS := loadTLS(*secrets+"/etcd-client", *secrets+"/etcd-client-ca.crt")

	waitUntil("EtcdClusters can be listed", func() error {
		_, err := api.call(http.MethodGet, clustersPath, nil)
		if !errors.Is(err, errNotFound) {
			exitOn(err)
		}
		return err
	})

	api.create(servicesPath, "boot-service.json")
	bootAddress := net.JoinHostPort(api.clusterIP(bootServicePath), "12379")
	waitUntil("boot etcd answers through its Service", func() error { return readKey(bootAddress, etcdTLS) })

	membersAddress := net.JoinHostPort(api.clusterIP(servicesPath+"/etcd-service"), "2379")
	api.create(clustersPath, "cluster.json")
	waitUntil("the cluster is Running", func() error { return checkRunning(api) })
	waitUntil("etcd-service lists one member", func() error { return checkOneMember(membersAddress, etcdTLS) })

	waitUntil("boot etcd's Service is deleted", func() error {
		_, err := api.call(http.MethodDelete, bootServicePath, nil)
		if errors.Is(err, errNotFound) {
			return nil
		}
		return err
	})
}

// waitUntil repeats an attempt until it succeeds, and exits if that takes too long.
func waitUntil(goal string, attempt func() error) {
	started := time.Now()
	for time.Since(started) < waitLimit {
		time.Sleep(pauseBeforeAttempt)
		err := attempt()
		if err == nil {
			log.Printf("%s, after %.0f s", goal, time.Since(started).Seconds())
			return
		}
		log.Printf("  waiting: %v", err)
	}
	log.Fatalf("not within %v: %s", waitLimit, goal)
}

func checkRunning(api apiClient) error {
	body, err := api.call(http.MethodGet, clustersPath+"/kube-etcd", nil)
	if err != nil {
		return err
	}
	status := decode[struct{ Status clusterStatus }](body).Status
	if status.Phase == "Failed" {
		log.Fatalf("the cluster is Failed: %s", body)
	}
	if status.Phase != "Running" {
		return fmt.Errorf("the phase is %q, with the reason %q", status.Phase, status.Reason)
	}
	return nil
}

// readKey leaves its connection open, as bootkube does. That client must not hold up boot etcd's removal.
func readKey(address string, config *tls.Config) error {
	ctx, cancel := context.WithTimeout(context.Background(), etcdTimeout)
	defer cancel()
	_, err := newEtcdClient(address, config).Get(ctx, "/")
	return err
}

func checkOneMember(address string, config *tls.Config) error {
	client := newEtcdClient(address, config)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), etcdTimeout)
	defer cancel()
	// bootkube's client is older than the linearizable member list.
	list, err := client.MemberList(ctx, clientv3.WithSerializable())
	if err == nil && len(list.Members) != 1 {
		return fmt.Errorf("there are %d members", len(list.Members))
	}
	return err
}

func newEtcdClient(address string, config *tls.Config) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{"https://" + address},
		TLS:         config,
		DialTimeout: etcdTimeout,
		Logger:      zap.NewNop(),
	})
	exitOn(err)
	return client
}

func exitOn(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
