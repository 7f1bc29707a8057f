CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `failed_at` bigint NOT NULL,
  `attempt` int DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) COLLATE utf8mb4_bin NOT NULL,
  `error` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint NOT NULL AUTO_INCREMENT,
  `lane` tinyint NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') COLLATE utf8mb4_bin NOT NULL DEFAULT 'ready',
  `blocks` tinyint NOT NULL DEFAULT '0',
  `attempts` int NOT NULL DEFAULT '0',
  `version` bigint DEFAULT NULL,
  `due_at` bigint DEFAULT NULL,
  `deliver_at` bigint DEFAULT NULL,
  `expires_at` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL DEFAULT (timestampdiff(MICROSECOND,_utf8mb4'1970-01-01',utc_timestamp(6))),
  `settled_at` bigint NOT NULL DEFAULT '0',
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext COLLATE utf8mb4_bin NOT NULL,
  `topic` longtext COLLATE utf8mb4_bin NOT NULL,
  `content_type` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'application/json'),
  `error` longtext COLLATE utf8mb4_bin,
  `headers` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'{}'),
  `payload` longblob NOT NULL,
  `size` bigint GENERATED ALWAYS AS (length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') COLLATE utf8mb4_bin GENERATED ALWAYS AS ((case when (`key` is null) then _utf8mb4'none' when (`blocks` = 1) then _utf8mb4'blocking' when (left(`route`,6) <> _binary'inbox:') then _utf8mb4'none' when (`state` = _utf8mb4'ready') then _utf8mb4'stored' when (`state` = _utf8mb4'waiting') then _utf8mb4'early' else _utf8mb4'none' end)) STORED,
  `unblock_at` bigint GENERATED ALWAYS AS ((case when (`state` <> _utf8mb4'dead') then NULL when ((`blocks` = 1) and (`expires_at` is not null)) then `expires_at` else 9223372036854775807 end)) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `postroom_outbox_chk_1` CHECK (((`lane` between 0 and 63) and (`blocks` in (0,1)) and (length(`id`) > 0))),
  CONSTRAINT `postroom_outbox_chk_2` CHECK (((`due_at` is not null) = (`state` in (_utf8mb4'scheduled',_utf8mb4'waiting')))),
  CONSTRAINT `postroom_outbox_chk_3` CHECK (((`settled_at` <> 0) = (`state` in (_utf8mb4'sent',_utf8mb4'dead'))))
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_position` (
  `seq` bigint NOT NULL,
  `first_seq` bigint NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint NOT NULL,
  `lease` bigint NOT NULL,
  `suspected_at` bigint DEFAULT NULL,
  `routes` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint DEFAULT NULL,
  `next_tick` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL,
  `covered_until` bigint NOT NULL,
  `revision` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_schema` (
  `version` int NOT NULL,
  `name` varchar(255) COLLATE utf8mb4_bin NOT NULL,
  `applied_at` bigint NOT NULL,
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
  `since` bigint NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `attempt` int NOT NULL,
  `count` int NOT NULL,
  `started_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text COLLATE utf8mb4_bin NOT NULL,
  `version` bigint DEFAULT NULL,
  `gapless` tinyint NOT NULL,
  `changed_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'7765622d312d3431322d3031323361626364', 1735732800123456, 1, '{\"name\":\"web-1-412-0123abcd\",\"consumer\":\"billing\",\"host\":\"web-1\",\"pid\":412,\"version\":\"0.8.0\",\"concurrency\":8,\"state\":\"running\",\"started_at\":3600.0,\"seen_at\":0.0,\"valid_seconds\":3600.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"export\",\"since\":3600.0,\"succeeded\":3,\"failed\":2,\"total_seconds\":7.5,\"max_seconds\":4.25,\"last_success_at\":90.5,\"last_failure_at\":1800.0,\"last_error\":\"KeyError\",\"last_failed_id\":\"019421bc-aa7b-7000-8000-5d28a90f4498\",\"module\":\"shop.tasks\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"1fbe9c7bdd456313\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"succeeded\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"00741dffa0b015dd\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"failed\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"42f1ca097f02bcb1\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"cancelled\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"474527011a225047\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"interrupted\",\"finished_at\":90.5,\"seconds\":1.5}],\"awaiting_turn\":[],\"cancellations\":null,\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":null,\"last_effect_at\":null,\"history\":[],\"pausing\":[{\"message_id\":\"019421bc-aa7b-7000-8000-083b1996ca12\",\"handler\":\"export\",\"key\":\"K\\u00f6ln\",\"error\":\"ConnectionError: die B\\u00f6rse ist zu\",\"pauses\":12,\"others_succeed\":true,\"first_at\":900.0,\"last_at\":2.0}],\"delays_starts\":false}');
