// Writes a key with etcd's Go client and the files of `quorate cert issue`.
//
// Usage: mtls ENDPOINT DIR
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: mtls ENDPOINT DIR")
	}
	check(os.Chdir(os.Args[2]))
	pair, err := tls.LoadX509KeyPair("client.crt", "client.key")
	check(err)
	trusted, err := os.ReadFile("ca.crt")
	check(err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(trusted)
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:2], TLS: config})
	check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, err = client.Put(ctx, "/shop/a", "b")
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
