// A front that makes Google's Cloud Storage of a store that speaks S3, for the tests of backups. Google's XML API is that of S3 but for who may come in: here
// that is a service account, by the tokens that it signs. No emulator of Google's that can be had as a module takes an upload in parts.
package main

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/smithy-go/encoding/httpbinding"
)

// What Google gives to a service account.
type account struct {
	Type         string `json:"type"`
	ClientEmail  string `json:"client_email"`
	PrivateKeyID string `json:"private_key_id"`
	PrivateKey   string `json:"private_key"`
}

func main() {
	listen := flag.String("listen", "", "address, `host:port`")
	cert := flag.String("cert", "", "`file` with its certificate")
	key := flag.String("key", "", "`file` with the key of that")
	store := flag.String("store", "", "`URL` of the store that speaks S3; STORE_ID and STORE_SECRET open it")
	storeCA := flag.String("store-ca", "", "`file` with the CA of that")
	accountFile := flag.String("account", "", "`file` with the service account; made if it is not there")
	flag.Parse()

	who, public, err := readOrMake(*accountFile)
	check(err)
	target, err := url.Parse(*store)
	check(err)
	ca, err := os.ReadFile(*storeCA)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })
	credentials := aws.Credentials{AccessKeyID: os.Getenv("STORE_ID"), SecretAccessKey: os.Getenv("STORE_SECRET")}

	proxy := &httputil.ReverseProxy{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}},
		Rewrite: func(r *httputil.ProxyRequest) {
			// Google takes a name's slashes escaped, too.
			r.Out.URL.RawPath = httpbinding.EscapePath(r.Out.URL.Path, false)
			r.SetURL(target)
			r.Out.Host = ""
			r.Out.Header.Del("Authorization")
			r.Out.URL.RawQuery = strings.ReplaceAll(r.Out.URL.Query().Encode(), "+", "%20")
			r.Out.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
			check(signer.SignHTTP(context.Background(), credentials, r.Out, "UNSIGNED-PAYLOAD", "s3", "us-east-1", time.Now()))
		},
	}
	door := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := mayEnter(r, who.ClientEmail, public); err != nil {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprintf(w, "<Error><Code>AccessDenied</Code><Message>%v</Message></Error>", err)
			return
		}
		proxy.ServeHTTP(w, r)
	})
	log.Fatal(http.ListenAndServeTLS(*listen, *cert, *key, door))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func readOrMake(file string) (account, *rsa.PublicKey, error) {
	var who account
	if text, err := os.ReadFile(file); err == nil {
		if err := json.Unmarshal(text, &who); err != nil {
			return who, nil, err
		}
		block, _ := pem.Decode([]byte(who.PrivateKey))
		private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		if err != nil {
			return who, nil, err
		}
		return who, &private.(*rsa.PrivateKey).PublicKey, nil
	}
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return who, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return who, nil, err
	}
	text := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	who = account{Type: "service_account", ClientEmail: "backup@project.example", PrivateKeyID: "key-1", PrivateKey: text}
	content, err := json.Marshal(who)
	if err != nil {
		return who, nil, err
	}
	return who, &private.PublicKey, os.WriteFile(file, content, 0o600)
}

// Whether it comes with a token of the account.
func mayEnter(r *http.Request, email string, public *rsa.PublicKey) error {
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		return errors.New("no token")
	}
	return isToken(token, email, public)
}

// A self-signed JWT, as services of Google's take them.
func isToken(token, email string, public *rsa.PublicKey) error {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return errors.New("no JWT")
	}
	signature, err := base64.RawURLEncoding.DecodeString(parts[2])
	if err != nil {
		return err
	}
	digest := sha256.Sum256([]byte(parts[0] + "." + parts[1]))
	if err := rsa.VerifyPKCS1v15(public, crypto.SHA256, digest[:], signature); err != nil {
		return err
	}
	var claims struct {
		Issuer  string `json:"iss"`
		Expires int64  `json:"exp"`
	}
	payload, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil {
		return err
	}
	if err := json.Unmarshal(payload, &claims); err != nil {
		return err
	}
	if claims.Issuer != email || time.Now().Unix() > claims.Expires {
		return errors.New("another account's token, or one that has ended")
	}
	return nil
}
