package uplink_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"wayside/boltstore"
	"wayside/edge/broker"
	"wayside/uplink"
)

// This example forwards all sensor topics of a broker to a cloud.
func Example() {
	storeOptions := boltstore.DefaultOptions()
	storeOptions.Path = "/var/lib/wayside"
	store, err := boltstore.Open(storeOptions)
	if err != nil {
		log.Fatal(err)
	}

	options := uplink.DefaultOptions()
	options.URL = "pulsar+ssl://pulsar.example.com:6651"
	options.EdgeID = "pump-7"
	options.Store = store
	options.Routes = []uplink.Route{{From: "sensor-*", To: "plant/{edge}/{1}", Compression: "zstd"}}
	up, err := uplink.New(options)
	if err != nil {
		log.Fatal(err)
	}

	// The broker creates a route's subscription together with each topic, so no message is missed.
	brokerOptions := broker.DefaultOptions()
	brokerOptions.OnCreate = up.InitialSubscriptions
	brokerOptions.SystemSubscription = up.SystemSubscription
	b, err := broker.New(store, brokerOptions)
	if err != nil {
		log.Fatal(err)
	}

	up.Start(b)

	// Serve clients here. Then close the uplink, the broker and the store, in that order.

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	for _, err := range []error{up.Close(ctx), b.Close(ctx), store.Close()} {
		if err != nil {
			log.Print(err)
		}
	}
}

func ExampleValidateRoutes() {
	options := uplink.Options{EdgeID: "pump-7", Routes: []uplink.Route{{From: "sensor-*", To: "plant/{edge}/{1}"}}}
	fmt.Println("valid:", uplink.ValidateRoutes(options) == nil)

	options.Routes[0].To = "plant/{edge}/{2}" // the pattern has only one wildcard
	fmt.Println("valid:", uplink.ValidateRoutes(options) == nil)
	// Output:
	// valid: true
	// valid: false
}

func ExampleOptions_Targets() {
	options := uplink.Options{EdgeID: "pump-7", Routes: []uplink.Route{
		{From: "sensor-*", To: "plant/{edge}/{1}"},
		{From: "alarms"},
	}}
	fmt.Println(options.Targets())
	// Output: [plant/pump-7/* public/default/alarms]
}
