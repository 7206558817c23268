/**
 * The gRPC messages that the driver uses: parts of the Container Storage Interface 1.x, and the kubelet's plugin
 * registration. Names and field numbers are those of the specifications; fields that the driver ignores are left out.
 */

import type { ServiceDefinition } from "@grpc/grpc-js";
import protobuf from "protobufjs";

export const driverName = "csi.headpond.dev";

const csi = `
  syntax = "proto3";
  package csi.v1;

  service Identity {
    rpc GetPluginInfo(Empty) returns (GetPluginInfoResponse);
    rpc GetPluginCapabilities(Empty) returns (Empty);
    rpc Probe(Empty) returns (Empty);
  }
  service Node {
    rpc NodeGetInfo(Empty) returns (NodeGetInfoResponse);
    rpc NodeGetCapabilities(Empty) returns (Empty);
    rpc NodePublishVolume(NodePublishVolumeRequest) returns (Empty);
    rpc NodeUnpublishVolume(NodeUnpublishVolumeRequest) returns (Empty);
  }

  message Empty {}
  message GetPluginInfoResponse { string name = 1; string vendor_version = 2; }
  message NodeGetInfoResponse { string node_id = 1; }
  message VolumeCapability { Empty block = 1; Empty mount = 2; }
  message NodePublishVolumeRequest {
    string volume_id = 1;
    string target_path = 4;
    VolumeCapability volume_capability = 5;
    map<string, string> secrets = 7;
    map<string, string> volume_context = 8;
  }
  message NodeUnpublishVolumeRequest { string volume_id = 1; string target_path = 2; }
`;

const registration = `
  syntax = "proto3";
  package pluginregistration;

  service Registration {
    rpc GetInfo(Empty) returns (PluginInfo);
    rpc NotifyRegistrationStatus(RegistrationStatus) returns (Empty);
  }

  message Empty {}
  message PluginInfo { string type = 1; string name = 2; string endpoint = 3; repeated string supported_versions = 4; }
  message RegistrationStatus { bool plugin_registered = 1; string error = 2; }
`;

/** Fields with a default value, such as an empty string, are absent. */
export type UnpublishRequest = { readonly volumeId?: string; readonly targetPath?: string };
export type PublishRequest = UnpublishRequest & {
  readonly volumeCapability?: { readonly block?: object; readonly mount?: object };
  readonly secrets?: Readonly<Record<string, string>>;
  readonly volumeContext?: Readonly<Record<string, string>>;
};
export type RegistrationStatus = { readonly pluginRegistered?: boolean; readonly error?: string };

export const identityService = serviceOf(csi, "csi.v1.Identity");
export const nodeService = serviceOf(csi, "csi.v1.Node");
export const registrationService = serviceOf(registration, "pluginregistration.Registration");

function serviceOf(source: string, name: string): ServiceDefinition {
  const { root } = protobuf.parse(source);
  const encoder = (type: protobuf.Type) => (value: object) => Buffer.from(type.encode(type.fromObject(value)).finish());
  const decoder = (type: protobuf.Type) => (bytes: Buffer) => type.toObject(type.decode(bytes));
  const service = root.lookupService(name);
  const methods = service.methodsArray.map((method) => {
    const request = service.lookupType(method.requestType);
    const response = service.lookupType(method.responseType);
    const definition = {
      path: `/${name}/${method.name}`,
      requestStream: false,
      responseStream: false,
      requestSerialize: encoder(request),
      requestDeserialize: decoder(request),
      responseSerialize: encoder(response),
      responseDeserialize: decoder(response),
    };
    return [method.name, definition] as const;
  });
  return Object.fromEntries(methods);
}
