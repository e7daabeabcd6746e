package main

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

var errNotFound = errors.New("not found")

// mostAttempts is the most times that client-go, which bootkube uses, sends one request.
const mostAttempts = 10

// apiClient calls the Kubernetes API with plain JSON.
type apiClient struct {
	server string
	client *http.Client
}

func newAPIClient(server string, config *tls.Config) apiClient {
	return apiClient{server, &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: waitLimit}}
}

// loadTLS reads NAME.crt, NAME.key and a CA.
func loadTLS(name, caFile string) *tls.Config {
	files := transport.TLSInfo{CertFile: name + ".crt", KeyFile: name + ".key", TrustedCAFile: caFile}
	config, err := files.ClientConfig()
	exitOn(err)
	return config
}

// send repeats a request after the status 429 with the header Retry-After, which every version of client-go
// does too. An API server gives that response while it fills its cache of a resource, such as that of a new CRD.
func (api apiClient) send(method, path string, body []byte) (*http.Response, error) {
	for attempt := 1; ; attempt++ {
		request, err := http.NewRequest(method, api.server+path, bytes.NewReader(body))
		exitOn(err)
		request.Header.Set("Content-Type", "application/json")
		response, err := api.client.Do(request)
		if err != nil || response.StatusCode != http.StatusTooManyRequests || attempt == mostAttempts {
			return response, err
		}
		seconds, err := strconv.Atoi(response.Header.Get("Retry-After"))
		if err != nil {
			return response, nil
		}
		response.Body.Close()
		log.Printf("  %s %s: the API server asks to retry after %d s", method, path, seconds)
		time.Sleep(time.Duration(seconds) * time.Second)
	}
}

func (api apiClient) call(method, path string, body []byte) ([]byte, error) {
	response, err := api.send(method, path, body)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if response.StatusCode == http.StatusNotFound {
		return nil, fmt.Errorf("%s %s: %w", method, path, errNotFound)
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, answer)
	}
	return answer, err
}

// create posts a file, and exits if that fails.
func (api apiClient) create(path, file string) {
	object, err := os.ReadFile(file)
	exitOn(err)
	_, err = api.call(http.MethodPost, path, object)
	exitOn(err)
}

// clusterIP reads a Service's address, and exits if that fails.
func (api apiClient) clusterIP(path string) string {
	body, err := api.call(http.MethodGet, path, nil)
	exitOn(err)
	return decode[struct{ Spec struct{ ClusterIP string } }](body).Spec.ClusterIP
}

func decode[Object any](body []byte) Object {
	var object Object
	exitOn(json.Unmarshal(body, &object))
	return object
}
