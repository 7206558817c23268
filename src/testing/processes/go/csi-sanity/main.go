// The csi-sanity suite for a driver without a controller service. Some node tests first create a volume, so this
// program serves a stand-in controller whose volumes have the given attributes.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"net"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"google.golang.org/grpc"
)

type controller struct {
	csi.UnimplementedControllerServer
	attributes map[string]string
}

func (c *controller) CreateVolume(_ context.Context, request *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{VolumeId: request.Name, VolumeContext: c.attributes}}, nil
}

func (*controller) DeleteVolume(context.Context, *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	return &csi.DeleteVolumeResponse{}, nil
}

type outcome struct{ code int }

func (o *outcome) Fail() { o.code = 1 }

func main() {
	endpoint := flag.String("endpoint", "", "the driver's socket")
	directory := flag.String("directory", "", "an existing directory that the driver can mount in")
	attributes := flag.String("attributes", "", "serve a controller whose volumes have these attributes (JSON)")
	flag.Parse()

	config := sanity.NewTestConfig()
	config.Address = *endpoint
	config.TargetPath = *directory + "/mount"
	config.StagingPath = *directory + "/staging"
	// The identity tests ask the controller's address, if there is one.
	if *attributes != "" {
		config.ControllerAddress = serveController(*directory+"/controller.sock", *attributes)
	}
	result := &outcome{}
	sanity.Test(result, config)
	os.Exit(result.code)
}

func serveController(socket, attributes string) string {
	stub := &controller{}
	if err := json.Unmarshal([]byte(attributes), &stub.attributes); err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer()
	csi.RegisterControllerServer(server, stub)
	go server.Serve(listener)
	return "unix://" + socket
}
