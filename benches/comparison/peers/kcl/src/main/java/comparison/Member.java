package comparison;

import java.net.URI;
import java.util.Set;
import java.util.stream.Collectors;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.awscore.defaultsmode.DefaultsMode;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.dynamodb.DynamoDbAsyncClient;
import software.amazon.awssdk.services.kinesis.KinesisAsyncClient;
import software.amazon.kinesis.leases.Lease;
import software.amazon.kinesis.leases.LeaseCoordinator;
import software.amazon.kinesis.leases.LeaseManagementConfig;
import software.amazon.kinesis.leases.dynamodb.DynamoDBLeaseSerializer;
import software.amazon.kinesis.metrics.NullMetricsFactory;
import software.amazon.kinesis.retrieval.kpl.ExtendedSequenceNumber;

/**
 * KCL's lease coordinator without a stream. It prints the lines that benches/comparison/src/shards/member.rs describes.
 *
 * <p>Arguments: {@code ENDPOINT prepare SHARDS MEMBERS}, or {@code ENDPOINT MEMBER [LEASES_TO_STEAL]}.
 */
public final class Member {
    /** The coordinator does not report changes. */
    private static final long CHECK_MILLIS = 20;

    private Member() {}

    public static void main(String[] arguments) throws Exception {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        ProcessHandle.current().parent().ifPresent(harness -> harness.onExit().thenRun(() -> System.exit(1)));
        LeaseManagementConfig config = config(URI.create(arguments[0]), arguments[1]);
        if (arguments[1].equals("prepare")) {
            prepare(coordinator(config), Integer.parseInt(arguments[2]), Integer.parseInt(arguments[3]));
            System.exit(0);
        }
        if (arguments.length > 2) {
            config.maxLeasesToStealAtOneTime(Integer.parseInt(arguments[2]));
        }
        run(coordinator(config));
    }

    private static LeaseManagementConfig config(URI endpoint, String member) {
        DynamoDbAsyncClient dynamo = DynamoDbAsyncClient.builder()
                .endpointOverride(endpoint)
                .region(Region.US_EAST_1)
                .defaultsMode(DefaultsMode.LEGACY)
                .credentialsProvider(StaticCredentialsProvider.create(AwsBasicCredentials.create("local", "local")))
                .build();
        // Each of its operations throws.
        KinesisAsyncClient kinesis = new KinesisAsyncClient() {
            @Override
            public String serviceName() {
                return SERVICE_NAME;
            }

            @Override
            public void close() {}
        };
        return new LeaseManagementConfig("leases", dynamo, kinesis, member);
    }

    private static LeaseCoordinator coordinator(LeaseManagementConfig config) throws Exception {
        LeaseCoordinator coordinator = config.leaseManagementFactory(new DynamoDBLeaseSerializer(), false)
                .createLeaseCoordinator(new NullMetricsFactory());
        coordinator.initialize();
        return coordinator;
    }

    /** Assigns the leases evenly, so that a measurement need not wait for the first balance. */
    private static void prepare(LeaseCoordinator coordinator, int shards, int members) throws Exception {
        for (int shard = 0; shard < shards; shard++) {
            Lease lease = new Lease();
            lease.leaseKey(Integer.toString(shard));
            lease.leaseOwner(Integer.toString(shard % members));
            lease.checkpoint(ExtendedSequenceNumber.TRIM_HORIZON);
            coordinator.leaseRefresher().createLeaseIfNotExists(lease);
        }
    }

    private static void run(LeaseCoordinator coordinator) throws Exception {
        String member = coordinator.workerIdentifier();
        System.out.println(member + " ready");
        coordinator.start();
        Set<String> before = Set.of();
        while (true) {
            Set<String> now = coordinator.getAssignments().stream().map(Lease::leaseKey).collect(Collectors.toSet());
            printDifference(member + " stop ", before, now);
            printDifference(member + " start ", now, before);
            before = now;
            Thread.sleep(CHECK_MILLIS);
        }
    }

    private static void printDifference(String prefix, Set<String> shards, Set<String> without) {
        shards.stream().filter(shard -> !without.contains(shard)).forEach(shard -> System.out.println(prefix + shard));
    }
}
