CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=4 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735732800123456, 'Zoë', 'pause', '{\"route\": \"inbox:tasks\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735740600123456, 'tasks', 'skip', 'missed ticks of close-day, 2025-01-01T12:30:00+00:00 to 2025-01-01T12:30:00+00:00', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (3, 1735740600123456, 'Zoë', 'resume', '{\"route\": \"inbox:tasks\"}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `failed_at` bigint(20) NOT NULL,
  `attempt` int(11) DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) NOT NULL,
  `error` longtext NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text NOT NULL,
  `handled_at` bigint(20) NOT NULL,
  `nonce` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint(4) NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 0, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 1, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 2, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 3, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 4, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 5, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 6, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 7, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 8, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 9, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 10, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 11, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 12, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 13, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 14, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 15, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 16, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 17, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 18, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 19, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 20, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 21, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 22, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 23, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 24, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 25, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 26, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 27, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 28, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 29, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 30, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 31, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 32, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 33, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 34, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 35, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 36, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 37, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 38, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 39, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 40, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 41, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 42, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 43, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 44, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 45, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 46, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 47, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 48, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 49, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 50, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 51, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 52, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 53, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 54, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 55, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 56, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 57, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 58, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 59, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 60, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 61, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 62, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 63, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a38316336393266343835626431376564623434643962393866666462633237303438323261306439326238373839333962353736333161613063393765343162', 0, NULL, 1735732800123456);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint(20) NOT NULL AUTO_INCREMENT,
  `lane` tinyint(4) NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') NOT NULL DEFAULT 'ready',
  `blocks` tinyint(4) NOT NULL DEFAULT 0,
  `attempts` int(11) NOT NULL DEFAULT 0,
  `version` bigint(20) DEFAULT NULL,
  `due_at` bigint(20) DEFAULT NULL,
  `deliver_at` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL DEFAULT timestampdiff(MICROSECOND,'1970-01-01',utc_timestamp(6)),
  `settled_at` bigint(20) NOT NULL DEFAULT 0,
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext NOT NULL,
  `topic` longtext NOT NULL,
  `content_type` longtext NOT NULL DEFAULT 'application/json',
  `error` longtext DEFAULT NULL,
  `headers` longtext NOT NULL DEFAULT '{}',
  `payload` longblob NOT NULL,
  `size` bigint(20) GENERATED ALWAYS AS (octet_length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') GENERATED ALWAYS AS (case when `key` is null then 'none' when `blocks` = 1 then 'blocking' when left(`route`,6) <> _binary'inbox:' then 'none' when `state` = 'ready' then 'stored' when `state` = 'waiting' then 'early' else 'none' end) STORED,
  `unblock_at` bigint(20) GENERATED ALWAYS AS (case when `state` <> 'dead' then NULL when `blocks` = 1 and `expires_at` is not null then `expires_at` else 9223372036854775807 end) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `CONSTRAINT_1` CHECK (`lane` between 0 and 63 and `blocks` in (0,1) and octet_length(`id`) > 0),
  CONSTRAINT `CONSTRAINT_2` CHECK (`due_at` is not null = `state` in ('scheduled','waiting')),
  CONSTRAINT `CONSTRAINT_3` CHECK (`settled_at` <> 0 = `state` in ('sent','dead'))
) ENGINE=InnoDB AUTO_INCREMENT=5 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432652d663865332d376131642d393766372d333532323966373164313231', x'696e626f783a7461736b73', 4, 28, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735740600123456, 0, x'636f756e745f73746f636b', 'postroom:tasks:count_stock', 'postroom:tasks:count_stock', 'application/json', NULL, '{\"task-module\":\"tests.compat.ticks\"}', x'7b226174223a22323032352d30312d30315431343a30353a30305a227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'31366438393835332d653334382d356266302d616262372d396666633533336331393132', x'696e626f783a7461736b73', 3, 4, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735740600123456, 0, x'636c6f73652d646179', 'postroom:tasks:close-day', 'postroom:tasks:close-day', 'application/json', NULL, '{\"task-tick\":\"2025-01-01T13:30:00+00:00\",\"postroom-sensitive\":\"true\"}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'39663838383536382d346265302d356235342d396332352d613031333961653732393261', x'696e626f783a7461736b73', 2, 28, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735740600123456, 0, x'636f756e745f73746f636b', 'postroom:tasks:count_stock', 'postroom:tasks:count_stock', 'application/json', NULL, '{\"task-tick\":\"2025-01-01T14:00:00+00:00\",\"task-module\":\"tests.compat.ticks\"}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'66663265663635622d303130642d353365382d616362372d353435306432343338613436', x'696e626f783a7461736b73', 1, 28, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735740600123456, 0, x'636f756e745f73746f636b', 'postroom:tasks:count_stock', 'postroom:tasks:count_stock', 'application/json', NULL, '{\"task-tick\":\"2025-01-01T13:00:00+00:00\",\"task-module\":\"tests.compat.ticks\"}', x'7b7d');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `suspected_at` bigint(20) DEFAULT NULL,
  `routes` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint(20) DEFAULT NULL,
  `next_tick` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL,
  `covered_until` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
insert into postroom_schedule (`name`, `consumer`, `expression`, `timezone`, `last_tick`, `next_tick`, `created_at`, `covered_until`, `revision`) values (x'6261636b5f7570', x'7461736b73', x'302030202a202a202a', x'555443', NULL, 1735776000000000, 1735732800123456, 1735732800123456, 1);
insert into postroom_schedule (`name`, `consumer`, `expression`, `timezone`, `last_tick`, `next_tick`, `created_at`, `covered_until`, `revision`) values (x'636c6f73652d646179', x'7461736b73', x'33302031332c3134202a202a202a', x'4575726f70652f4265726c696e', 1735738200000000, 1735821000000000, 1735732800123456, 1735738200000000, 2);
insert into postroom_schedule (`name`, `consumer`, `expression`, `timezone`, `last_tick`, `next_tick`, `created_at`, `covered_until`, `revision`) values (x'636f756e745f73746f636b', x'7461736b73', x'6576657279203336303073', x'555443', 1735740000000000, 1735743600000000, 1735732800123456, 1735740000000000, 2);
insert into postroom_schedule (`name`, `consumer`, `expression`, `timezone`, `last_tick`, `next_tick`, `created_at`, `covered_until`, `revision`) values (x'72657469726564', x'7461736b73', x'65766572792039303073', x'555443', NULL, NULL, 1735732800123456, 1735732800123456, 2);
CREATE TABLE `postroom_schema` (
  `version` int(11) NOT NULL,
  `name` varchar(255) NOT NULL,
  `applied_at` bigint(20) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_schema (`version`, `name`, `applied_at`) values (-5, '0005_workers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-4, '0004_unique_and_schedules', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-3, '0003_servers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-2, '0002_positions', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (1, '0001_first_tables', 1735732800123456);
CREATE TABLE `postroom_server` (
  `consumer` varbinary(255) NOT NULL,
  `server` varbinary(512) NOT NULL,
  `previous` varbinary(512) DEFAULT NULL,
  `since` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'7461736b73', x'7365727665722031', NULL, 1735732800123456);
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text NOT NULL,
  `attempt` int(11) NOT NULL,
  `count` int(11) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'67c32202ad084e358a1d97db556667925e2e1be58fef19fec9d8c4c84fdfc59b', 'postroom-probe-dc6e50bebeeee26c87df', 0, 1, 1735740600123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'b80fb048a9767aeceda76863eb43f0e6ad78f1953dc31ef6cad7557dcd096cee', 'postroom-probe-75fb2630b5d186cbdf22', 0, 1, 1735732800123456);
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `gapless` tinyint(4) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `heartbeats` bigint(20) NOT NULL,
  `report` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6161663032353639', 1735740600123456, 2, '{\"name\":\"host-15362-aaf02569\",\"consumer\":\"tasks\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.23,\"seen_at\":0.0,\"valid_seconds\":41.0,\"handlers\":[{\"type\":\"postroom:tasks:count_stock\",\"handler\":\"count_stock\",\"since\":0.231,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.ticks\"},{\"type\":\"postroom:tasks:close-day\",\"handler\":\"close-day\",\"since\":0.231,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null},{\"type\":\"postroom:tasks:back_up\",\"handler\":\"back_up\",\"since\":0.231,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.ticks\"}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[{\"type\":\"postroom:tasks:count_stock\",\"handler\":\"count_stock\",\"first_at\":7800.451,\"last_at\":7800.221,\"ids_until_at\":7799.221,\"last_success_at\":null,\"is_given_up\":false},{\"type\":\"postroom:tasks:close-day\",\"handler\":\"close-day\",\"first_at\":7800.451,\"last_at\":7800.221,\"ids_until_at\":7799.221,\"last_success_at\":null,\"is_given_up\":false},{\"type\":\"postroom:tasks:back_up\",\"handler\":\"back_up\",\"first_at\":7800.451,\"last_at\":7800.221,\"ids_until_at\":7799.221,\"last_success_at\":null,\"is_given_up\":false},{\"type\":\"postroom:tasks:retired\",\"handler\":\"retired\",\"first_at\":7800.451,\"last_at\":7800.221,\"ids_until_at\":7799.221,\"last_success_at\":null,\"is_given_up\":false}],\"pausing\":[],\"delays_starts\":false}');
