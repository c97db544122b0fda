// Registers a name from Node.js.
//
//   npm install
//   node register.js 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103 user:alice account-17
'use strict';

const { randomBytes } = require('node:crypto');
const path = require('node:path');
const grpc = require('@grpc/grpc-js');
const protoLoader = require('@grpc/proto-loader');
const protobuf = require('protobufjs');

const PROTOS = path.join(__dirname, '..', '..', 'protos');
const loaded = protoLoader.loadSync('namestore/v1/registry.proto', {
  includeDirs: [PROTOS],
  enums: String,
  longs: String, // revisions have 64 bits
  defaults: true,
});
const { NameRegistry } = grpc.loadPackageDefinition(loaded).namestore.v1;

// Every attempt sends the same message, and so the same request_id. That makes retries safe.
const SERVICE_CONFIG = {
  loadBalancingConfig: [{ round_robin: {} }],
  methodConfig: [{
    name: [{ service: 'namestore.v1.NameRegistry' }],
    retryPolicy: {
      maxAttempts: 5,
      initialBackoff: '0.1s',
      maxBackoff: '1s',
      backoffMultiplier: 2,
      retryableStatusCodes: ['UNAVAILABLE', 'RESOURCE_EXHAUSTED', 'ABORTED'],
    },
  }],
};

function connect(endpoints) {
  return new NameRegistry(`ipv4:${endpoints}`, grpc.credentials.createInsecure(), {
    'grpc.service_config': JSON.stringify(SERVICE_CONFIG),
    'grpc.keepalive_time_ms': 10_000, // notices a node that vanished; nodes permit 5 s
    'grpc.keepalive_timeout_ms': 5_000,
  });
}

// The details of an error, as google/rpc/status.proto and error_details.proto define them.
const details = protobuf.parse(`
  syntax = "proto3";
  message Any { string type_url = 1; bytes value = 2; }
  message Status { int32 code = 1; string message = 2; repeated Any details = 3; }
  message ErrorInfo { string reason = 1; string domain = 2; map<string, string> metadata = 3; }
`).root;

// The reason that a namestore server gave, such as NOT_OWNER. Undefined: the error comes from the
// connection or a proxy, which do not know whether the request was applied.
function reasonOf(error) {
  const [data] = error.metadata?.get('grpc-status-details-bin') ?? [];
  if (data === undefined) return undefined;
  for (const any of details.lookupType('Status').decode(data).details) {
    if (any.typeUrl.endsWith('/google.rpc.ErrorInfo')) {
      const info = details.lookupType('ErrorInfo').decode(any.value);
      if (info.domain === 'namestore') return info.reason;
    }
  }
  return undefined;
}

function call(client, method, request, seconds = 5) {
  const deadline = new Date(Date.now() + seconds * 1000);
  return new Promise((resolve, reject) => {
    client[method](request, { deadline }, (error, response) => (error ? reject(error) : resolve(response)));
  });
}

async function main([endpoints, name, owner]) {
  const client = connect(endpoints);
  const request = { name, owner, requestId: randomBytes(16) };
  try {
    const answer = await call(client, 'register', request);
    console.log(answer.registered ? `granted ${answer.record.name}` : `refused: ${answer.refusal}`);
  } catch (error) {
    const reason = reasonOf(error);
    if (['INVALID_NAME', 'INVALID_ARGUMENT', 'REQUEST_ID_REUSED'].includes(reason)) {
      console.log(`${reason}: ${error.details}`); // not applied; a retry does not help
    } else {
      // Perhaps applied. To find out, send the same request again, with the same requestId.
      console.log(`unknown (${reason ?? 'no reason'}): ${error.details}`);
    }
    process.exitCode = 1;
  } finally {
    client.close();
  }
}

if (require.main === module) main(process.argv.slice(2));
