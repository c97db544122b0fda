# Run it with: ruby -I. example.rb
require "securerandom"
require "namestore/v1/registry_services_pb"

V1 = Namestore::V1
TOKEN = { "authorization" => "Bearer #{File.read("application.token").strip}" }
NAMES = V1::NameRegistry::Stub.new(
  "dns:///names.internal:7101",
  GRPC::Core::ChannelCredentials.new(File.read("authority.pem")),
  channel_args: {
    "grpc.keepalive_time_ms" => 10_000,
    "grpc.keepalive_timeout_ms" => 5_000,
    "grpc.http2.ping_timeout_ms" => 5_000,
    "grpc.http2.max_pings_without_data" => 0,
    "grpc.max_reconnect_backoff_ms" => 5_000,
    "grpc.enable_http_proxy" => 0,
    "grpc.service_config" => File.read("service-config.json"),
  },
)

# All attempts have the same request_id, so a retry gets the answer that was lost.
def write(rpc, request)
  request.request_id = SecureRandom.bytes(16)
  attempts = 0
  begin
    NAMES.public_send(rpc, request, metadata: TOKEN, deadline: Time.now + 5)
  rescue GRPC::DeadlineExceeded, GRPC::Unavailable, GRPC::Aborted, GRPC::Cancelled
    retry if (attempts += 1) < 3
    raise # the write may have been applied
  end
end

# A sign-up: the username and the address, both or neither.
names = ["user:maria", "email:maria@example.org"]
answer = write(:register_many, V1::RegisterManyRequest.new(mode: :ALL_OR_NOTHING, names: names, owner: "account-1"))
puts "Welcome!" if answer.succeeded
["username", "email"].zip(answer.results) do |field, result|
  puts "#{field}: #{result.message}" unless result.message.empty?
end

# A post. Without a title or a slug, it gets a SHA.
answer = write(:register_slug, V1::RegisterSlugRequest.new(prefix: "post:", title: "Hello, World!", owner: "account-1"))
puts answer.registered ? answer.record.display_name : answer.message
